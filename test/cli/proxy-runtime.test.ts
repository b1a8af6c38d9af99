// How a proxy's process is tuned. The launcher is real, and the bundles are scripts that allocate as a proxy does.
import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, readdirSync, statSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { readyChannel } from '../../src/lib/ready-channel.ts'
import { needsProc } from '../support/needs.ts'
import { cliPath } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

/** `prelude` runs before the launcher. `run` returns the full collections in order: `forced` by the launcher, or `natural`. */
function install(script: string, prelude = '') {
  const root = temporaryDirectory('heap-test')
  mkdirSync(join(root, 'program'))
  for (const name of ['isthmus.js', 'package.json']) cpSync(join(dirname(cliPath), name), join(root, name))
  for (const name of ['proxy', 'server', 'catalog', 'commands'])
    writeFileSync(join(root, 'program', `${name}.cjs`), `(async function (require) { ${script} })`)
  writeFileSync(join(root, 'prelude.cjs'), prelude)
  function output(args: string[], ...flags: string[]) {
    const words = ['--require', './prelude.cjs', ...flags, 'isthmus.js', ...args]
    return promisify(execFile)(process.execPath, words, { cwd: root, env: {} })
  }
  async function run(args: string[], ...flags: string[]): Promise<string[]> {
    const { stdout } = await output(args, '--trace-gc', ...flags)
    return (stdout.match(/Mark-Compact.*/g) ?? []).map(line => (/testing|last resort|low memory/.test(line) ? 'forced' : 'natural'))
  }
  return { run, output, caches: join(root, 'program', 'cache') }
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
const ready = `require('node:diagnostics_channel').channel('${String(readyChannel.name)}').publish();`
/** Prints the optimizer's flags as they are set. */
const printFlags = `${quickTime(20_000)}
  const v8 = require('node:v8'), { setFlagsFromString } = v8
  v8.setFlagsFromString = flags => (/heap|gc|filter/.test(flags) || console.log(flags), setFlagsFromString(flags))`

t.test('a proxy collects before it loads, and not while its heap fills', async t => {
  const { run } = install(allocate)
  t.strictSame(await run(['sidecar']), ['forced'], 'sidecar')
  for (const command of ['gateway', 'run', 'pod-proxy']) t.strictSame(await install('').run([command]), ['forced'], command)
  t.equal((await run(['kv']))[0], 'natural', 'another command keeps the defaults of V8')
})

t.test('the postponed collection runs once the proxy is idle', async t => {
  t.match((await install(wait, quickTime(1000)).run(['sidecar'])).join(), /^forced(?:,forced)+$/, 'idle')
  t.strictSame(await install(wait, quickTime(20_000)).run(['sidecar']), ['forced'], 'busy')
})

t.test('growing memory ends the postponement in a busy proxy', async t => {
  const { run } = install(wait, `${quickTime(20_000)}; let maxRSS = 0; process.resourceUsage = () => ({ maxRSS: (maxRSS += 50_000) })`)
  t.strictSame(await run(['gateway']), ['forced', 'forced'])
})

t.test("a gateway's heap grows less on a small host", async t => {
  const printAllFlags = printFlags.replace('heap|', '')
  const { output } = install(wait, `${printAllFlags}; process.constrainedMemory = () => 2 ** 30`)
  t.match((await output(['gateway'])).stdout, '--heap-growing-percent=20\n')
})

t.test("the user's heap flags and a low memory limit leave V8 alone", async t => {
  t.strictSame(await install('').run(['sidecar'], '--heap-growing-percent=30'), [], 'a flag')
  t.strictSame(await install('', 'process.constrainedMemory = () => 2 ** 27').run(['sidecar']), [], 'a limit of 128 MiB')
})

t.test('V8 accepts the code cache of a proxy that changes its flags', async t => {
  const { run, caches } = install(ready + wait, printFlags)
  const writtenAt = () => statSync(join(caches, readdirSync(caches)[0]!)).mtimeMs
  await run(['sidecar', '--all'])
  const first = writtenAt()
  await run(['sidecar', '--all'])
  t.equal(writtenAt(), first, 'the cache is not written again')
})

t.test('a proxy writes its code cache before it reports that it is ready', async t => {
  const { stdout } = await install(`${ready} console.log(require('node:fs').readdirSync('program/cache')[0])`).output(['sidecar'])
  t.match(stdout, /^sidecar-/)
})

t.test("a supervisor keeps its worker's code cache", async t => {
  const worker = "require('node:child_process').execFileSync(process.execPath, [...process.execArgv, 'isthmus.js', 'sidecar', 'worker'])"
  const inode = "const fs = require('node:fs'); console.log(fs.statSync('program/cache/' + fs.readdirSync('program/cache')[0]).ino)"
  const { output, caches } = install(`if (process.argv[3]) { ${ready} } else { ${worker}; ${inode} }`)
  t.equal(Number((await output(['sidecar'])).stdout), statSync(join(caches, readdirSync(caches)[0]!)).ino)
})

t.test('the young generation is emptied when the first proxy of a process becomes ready', async t => {
  const { stdout } = await install(ready + ready).output(['sidecar'], '--trace-gc')
  t.equal(stdout.match(/Scavenge.*testing/g)?.length, 2)
})

t.test('a proxy starts with a grown descriptor table, and keeps none of the descriptors', { skip: needsProc() }, async t => {
  const script = `const fs = require('node:fs'); console.log(/FDSize:\\s*(.*)/.exec(fs.readFileSync('/proc/self/status'))[1], fs.openSync('.'))`
  const [size, next] = (await install(script).output(['sidecar'])).stdout.split(' ').map(Number)
  t.ok(size! >= 512, `the table has ${size} entries`)
  t.ok(next! < 64, `the next descriptor is ${next}`)
})

t.test("the optimizer's jobs are shortened, unless the user's flag decides", async t => {
  const { output } = install(ready, printFlags)
  const { stdout, stderr } = await output(['sidecar'])
  t.equal(stdout, '--no-turbo-loop-peeling --no-maglev-inlining\n', 'by default')
  t.equal(stderr, '', 'V8 knows every flag')
  t.equal((await output(['sidecar'], '--turbo-loop-peeling')).stdout, '', "the user's flag for peeling")
  t.equal((await output(['sidecar'], '--turbo-inlining')).stdout, '', "the user's flag for inlining")
})

const hasSnapshot = Reflect.get(process.config.variables, 'node_use_node_snapshot') === true

t.test('a new proxy has no pending memory reducer, on any build of Node', async t => {
  // The reducer first looks at the heap after 0.1 s instead of 8 s. The prelude keeps these flags from counting as the user's.
  const { output } = install('setTimeout(() => {}, 500)', 'process.execArgv = []')
  const { stdout, stderr } = await output(['sidecar'], '--trace-memory-reducer', '--gc-memory-reducer-start-delay-ms=1')
  t.notMatch(stdout, /started GC|waiting for/, 'it neither collects nor looks again')
  t.equal(stderr, '', 'V8 knows every flag')
})

t.test('an idle proxy returns its memory', { skip: hasSnapshot && 'is left to V8' }, async t => {
  t.match((await install(wait, quickTime(1000)).output(['sidecar'], '--trace-gc')).stdout, 'Mark-Compact (reduce)')
})

t.test('TurboFan compiles only once a proxy has been busy', async t => {
  // Each phase calls the function often enough for TurboFan.
  const script = `${ready}
    const hot = each => each + 1
    for (const utilization of [0.2, 0.4, 0.4]) {
      performance.eventLoopUtilization = () => ({ utilization })
      for (let i = 0; i < 30; i++) await new Promise(resolve => setTimeout(resolve, 1, Array(2000).fill(1).map(hot)))
      console.log(eval('%ActiveTierIsTurbofan(hot)'))
    }`
  async function tiers(prelude: string, ...flags: string[]) {
    const { output } = install(script, `${quickTime(20_000)}; performance.eventLoopUtilization = () => ({}); ${prelude}`)
    return (await output(['sidecar'], '--allow-natives-syntax', '--no-concurrent-recompilation', ...flags)).stdout
  }
  t.match(await tiers(''), /^false\n.*\ntrue\n$/, 'by default')
  t.match(await tiers('', '--turbofan'), /^true/, "with the user's flag")
  t.match(await tiers("process.env.ISTHMUS_V8_TUNING = 'off'"), /^true/, 'without tuning')
})

t.test('ISTHMUS_V8_TUNING=off changes no flag', async t => {
  const prelude = `${quickTime(1000)}; process.env.ISTHMUS_V8_TUNING = 'off'; require('node:v8').setFlagsFromString = console.log`
  t.equal((await install(ready + wait, prelude).output(['gateway'])).stdout, '')
})

t.test('an idle process returns the buffers of a burst', async t => {
  const burst = `${wait}
    globalThis.kept = Array.from({ length: 48 }, () => Buffer.alloc(2 ** 20))
    kept.length = 0
    for (let round = 0; round < 2; round++) ${wait}
    console.log(process.memoryUsage().arrayBuffers)`
  for (const command of ['sidecar', 'agent']) {
    const { stdout } = await install(burst, quickTime(1000)).output([command])
    t.ok(Number(stdout) < 8 * 2 ** 20, `${command} keeps ${stdout.trim()} bytes`)
  }
})

t.test('an agent compacts its heap only when it is idle', async t => {
  t.ok((await install(wait, quickTime(1000)).run(['agent'])).includes('forced'), 'idle')
  t.notOk((await install(wait, quickTime(20_000)).run(['agent'])).includes('forced'), 'busy')
})
