// The scripts that decide whether CI passes: which tests run, how a test file is counted, which failures get a second run, and when a build is skipped.
import { spawnSync } from 'node:child_process'
import { globSync, readFileSync, rmSync, statSync, utimesSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t from 'tap'
import { isAlive, until } from './support/processes.ts'
import { temporaryDirectory } from './support/temporary-directory.ts'

const urlOf = (name: string) => pathToFileURL(`scripts/${name}.js`).href
const { buildStage } = await import(urlOf('build-stage'))
const { features, testsOf } = await import(urlOf('changed-tests'))
const { runCommand } = await import(urlOf('runner/command'))
const { testJob } = await import(urlOf('runner/test-job'))
const { longestFirst, publishTimings, recordTimings } = await import(urlOf('runner/timings'))
const { testFiles } = await import(urlOf('test-files'))

function testFile(body: string): string {
  const file = join(temporaryDirectory('runner'), 'case.mjs')
  writeFileSync(file, `import fs from 'node:fs'\nimport t from ${JSON.stringify(import.meta.resolve('tap'))}\n${body}`)
  return file
}
const failsOnce = `const mark = import.meta.filename + '.ran'; t.ok(fs.existsSync(mark), 'it has run before'); fs.writeFileSync(mark, '')`
const run = (name: string) => testJob(name).run()

t.test('a file passes only if it asserts something and ends well', async t => {
  t.match(await run(testFile(`t.pass('a'); t.pass('b', { skip: 'no dig' })`)), { pass: 1, fail: 0, skip: 1, details: /no dig/ })
  t.match(await run(testFile('')), { fail: 1, details: /no assertion/ })
  t.match(await run(testFile(`t.pass('a'); process.on('exit', () => (process.exitCode = 3))`)), { fail: 1, details: /exit code 3/ })
})

t.test('an uncaught error fails the test that has caused it, or else the file', async t => {
  const file = testFile(`
    const never = new Promise(() => {})
    t.test('throws', () => (setImmediate(() => { throw new Error('thrown') }), never))
    t.test('rejects', () => (Promise.reject(new Error('rejected')), never))
    const { promise: hasEnded, resolve } = Promise.withResolvers()
    t.test('ends first', async t => { hasEnded.then(() => { throw new Error('late') }); t.pass('a') })
    t.test('goes on', async t => { resolve(); await new Promise(setImmediate); t.pass('b') })`)
  t.match(await run(file), { pass: 2, fail: 3, details: /not ok 1 - throws.*not ok 2 - rejects.*not ok 5 - late/s })
})

t.test('a command fails at its timeout, and leaves no process behind', async t => {
  t.match(await runCommand(['sleep', '600'], { timeoutS: 0.1 }), { problem: /did not end within/ })
  const { stdout } = await runCommand(['sh', '-c', 'sleep 600 & echo $!'], { timeoutS: 600 })
  await t.resolves(until('the background process has ended', async () => !isAlive(Number(stdout))))
})

t.test('--stress repeats a file, and fails if any run fails', async t => {
  const { status, stdout } = spawnSync(process.execPath, ['scripts/test.js', '--stress', '2', testFile(failsOnce)], { encoding: 'utf8' })
  t.equal(status, 1, 'the exit code is 1')
  t.match(
    stdout,
    /\nRan 2 cases in 0 of \d+ test files.*\nTo run all files: npm run test:all/,
    'it says what it ran, and how to run the rest',
  )
  t.match(stdout, /case.mjs: 1 of 2 runs\n[^]*\n1 passed, 1 failed\n$/, 'it counts the failed runs')
})

t.test('--changed selects tests for a new file in every source folder', async t => {
  const tests = testFiles()
  const folders = new Set(globSync('src/*/**/*.{ts,tsx,css,proto}').map(dirname))
  t.ok(folders.has('src/cli/commands/up'), 'nested folders are tried')
  t.same(
    [...folders].filter(folder => testsOf(`${folder}/new.ts`, tests).length === 0),
    [],
    'no folder is without tests',
  )
})

t.test('--changed selects the tests of the changed feature', async t => {
  const selects = (path: string, test: string) => t.ok(testsOf(path).includes(`dist/test/${test}.test.js`), `${path} selects ${test}`)
  selects('src/mesh/access/keep-closed.ts', 'agent/mesh/sharing/writers-model')
  selects('src/agent/apis/http/endpoints/kv/kv.ts', 'agent/apis/http/blocking')
  selects('src/proxy/link/link-monitor.ts', 'proxy/link/simulation')
  selects('src/lib/node-internals/direct-writer.ts', 'lib/direct-writer')
  selects('src/index.ts', 'embedding')
  selects('test/support/own-time.ts', 'e2e/main-job')
  selects('docs/peering.md', 'docs')
  t.same(testsOf('test/lib/text/hcl.test.ts'), ['dist/test/lib/text/hcl.test.js'], 'a test selects only itself')
})

t.test('the table of features names only files that exist', async t => {
  const isStale = (start: string) => globSync(`${start}*`).length === 0
  const starts = Object.entries<string[]>(features).flatMap(([source, tests]) => [source, ...tests.map(each => `test/${each}`)])
  t.same(starts.filter(isStale), [])
})

t.test('--changed fails if it finds no test', async t => {
  const git = join(temporaryDirectory('git'), 'git')
  writeFileSync(git, `#!/bin/sh\n[ "$1" != diff ] || printf 'LICENSE\\0'`, { mode: 0o755 })
  const env = { ...process.env, PATH: dirname(git) }
  t.match(spawnSync(process.execPath, ['scripts/test.js', '--changed'], { encoding: 'utf8', env }), {
    status: 1,
    stdout: /Found no test for these changed files:\n {2}LICENSE/,
    stderr: /No test ran/,
  })
})

t.test('published timings order the files', async t => {
  const tests = Object.fromEntries(['short', 'long', 'kept', 'failed'].map(name => [`${name}.test.ts`, '']))
  const before = 'test/deleted.test.ts 90 1\ntest/kept.test.ts 40 2\n<<<<<<< damaged\ntest/short.test.ts 99 9\n'
  const root = t.testdir({ dist: {}, test: { ...tests, 'timings.txt': before } })
  const named = (name: string) => `dist/test/${name.replace(/@|$/, '.test.js$&')}`
  const result = (name: string, elapsedS: number, cpuS: number, fail = 0) => ({ name: named(name), elapsedS, cpuS, fail })
  t.equal(publishTimings(root), 0, 'nothing is published before a run')
  recordTimings([result('short', 0.44, 0.31), result('failed', 900, 1, 1)], root)
  recordTimings([result('long', 123.4, 5.67), result('long@in-process', 61.2, 3)], root)
  publishTimings(root)
  t.same(
    readFileSync(join(root, 'test/timings.txt'), 'utf8').match(/^[^#\n].*/gm),
    ['test/kept.test.ts 40 2', 'test/long.test.ts 120 5.7', 'test/long.test.ts@in-process 61 3', 'test/short.test.ts 0.4 0.3'],
    'the times of both runs are rounded, without failed and deleted files',
  )
  const order = ['long', 'long@in-process', 'kept', 'new', 'short'].map(named)
  t.same(longestFirst(order.toReversed(), root), order, 'the longest file is first, and a new one is in between')
  rmSync(join(root, 'test/timings.txt'))
  t.same(longestFirst(order, root), order, 'without timings, all files still run')
})

t.test('on Windows, the runner points to WSL', async t => {
  const program = `Object.defineProperty(process, 'platform', { value: 'win32' }); import(${JSON.stringify(urlOf('test-files'))})`
  t.match(spawnSync(process.execPath, ['-e', program], { encoding: 'utf8' }), { status: 1, stderr: /supported through WSL/ })
})

t.test('a build stage runs again only after a change or a failure', async t => {
  const progress = t.capture(console, 'error')
  const root = t.testdir({ src: { 'a.ts': 'a', 'b.ts': 'b' } })
  const stage = { name: 'program', progress: 'Building', inputs: ['src'], outputs: ['out'] }
  const builds = async (key = '') => {
    let hasBuilt = false
    await buildStage(root, { ...stage, key }, () => {
      hasBuilt = true
      writeFileSync(join(root, 'out'), '')
    })
    return hasBuilt
  }
  t.ok(await builds(), 'the first time')
  t.notOk(await builds(), 'not without a change')
  t.same(progress.args(), [['Building...']], 'it prints progress only when it builds')
  const source = join(root, 'src', 'a.ts')
  const before = statSync(source)
  await until('the clock of the file system has advanced', async () => {
    writeFileSync(source, 'c')
    utimesSync(source, before.atime, before.mtime)
    return statSync(source).ctimeMs !== before.ctimeMs
  })
  t.ok(await builds(), 'after an edit that keeps the size and the modification time')
  rmSync(source)
  t.ok(await builds(), 'after a source is deleted')
  rmSync(join(root, 'out'))
  t.ok(await builds(), 'after its output is deleted')
  await t.rejects(buildStage(root, { ...stage, key: 'broken' }, () => Promise.reject(new Error('failed'))))
  t.ok(await builds(), 'after a failed build, although the inputs are those of the last success')
  t.ok(await builds('next commit'), 'for another key')
})
