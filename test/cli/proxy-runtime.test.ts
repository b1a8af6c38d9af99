// Which full garbage collections a proxy's process runs. The launcher is real, and the bundles are scripts that allocate as a proxy does.
import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, readdirSync, statSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { cliPath } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

/** `prelude` runs before the launcher. `run` returns the full collections in order: `forced` by the launcher, or `natural`. */
function install(script: string, prelude = '') {
  const root = temporaryDirectory('heap-test')
  mkdirSync(join(root, 'program'))
  for (const name of ['isthmus.js', 'package.json']) cpSync(join(dirname(cliPath), name), join(root, name))
  for (const name of ['proxy', 'commands']) writeFileSync(join(root, 'program', `${name}.cjs`), `(async function () { ${script} })`)
  writeFileSync(join(root, 'prelude.cjs'), prelude)
  async function run(args: string[], ...flags: string[]): Promise<string[]> {
    const words = ['--trace-gc', '--require', './prelude.cjs', ...flags, 'isthmus.js', ...args]
    const { stdout } = await promisify(execFile)(process.execPath, words, { cwd: root, env: {} })
    return (stdout.match(/Mark-Compact.*/g) ?? []).map(line => (line.includes('testing') ? 'forced' : 'natural'))
  }
  return { run, caches: join(root, 'program', 'cache') }
}

/** Keeps 14 MB among much garbage. */
const allocate = `
  globalThis.kept = []
  for (let i = 0; i < 400_000; i++) if ((globalThis.last = new Array(100).fill(i)) && i % 24 === 0) kept.push(last)`
/** Makes each of the launcher's timers last 1 ms, and reports `micros` of CPU between two readings. */
const quickTime = (micros: number) => `
  const { setTimeout: timeout, setInterval: interval } = globalThis
  Object.assign(globalThis, { setTimeout: run => timeout(run, 1), setInterval: run => interval(run, 1) })
  let user = 0
  process.cpuUsage = () => ({ user: (user += ${micros}), system: 0 })`
const wait = 'for (let i = 0; i < 100; i++) await new Promise(resolve => setTimeout(resolve))'

t.test('a proxy collects before it loads, and not while its heap fills', async t => {
  const { run } = install(allocate)
  t.strictSame(await run(['sidecar']), ['forced'], 'sidecar')
  for (const command of ['gateway', 'run', 'pod-proxy']) t.strictSame(await install('').run([command]), ['forced'], command)
  t.equal((await run(['kv']))[0], 'natural', 'another command keeps the defaults of V8')
})

t.test('the postponed collection runs once the proxy is idle', async t => {
  t.strictSame(await install(wait, quickTime(1000)).run(['sidecar']), ['forced', 'forced'], 'idle')
  t.strictSame(await install(wait, quickTime(20_000)).run(['sidecar']), ['forced'], 'busy')
})

t.test("the user's heap flags and a low memory limit leave V8 alone", async t => {
  t.strictSame(await install('').run(['sidecar'], '--heap-growing-percent=30'), [], 'a flag')
  t.strictSame(await install('', 'process.constrainedMemory = () => 2 ** 27').run(['sidecar']), [], 'a limit of 128 MiB')
})

t.test('V8 accepts the code cache of a proxy that changes its flags', async t => {
  const { run, caches } = install(wait, quickTime(20_000))
  const writtenAt = () => statSync(join(caches, readdirSync(caches)[0]!)).mtimeMs
  await run(['sidecar', '--all'])
  const first = writtenAt()
  await run(['sidecar', '--all'])
  t.equal(writtenAt(), first, 'the cache is not written again')
})
