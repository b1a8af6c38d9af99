// The entry point of the benchmarks lists them, starts them with their flags, and knows the name of each npm script.
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import t from 'tap'
import { onlyDeep } from '../support/deep.ts'

const bench = (...args: string[]) => spawnSync(process.execPath, ['scripts/bench.js', ...args], { encoding: 'utf8' })

t.test('each npm script names a listed benchmark, and each benchmark has its programs', async t => {
  const listed = bench('list').stdout.match(/^\S+/gm)!
  const { scripts } = JSON.parse(readFileSync('package.json', 'utf8')) as { scripts: Record<string, string> }
  const named = Object.keys(scripts).flatMap(script => /^bench:(.+)/.exec(script)?.[1] ?? [])
  t.strictSame(
    named.filter(name => !listed.includes(name)),
    [],
    'no script lacks its benchmark',
  )
  const { benchmarks } = (await import(`${process.cwd()}/scripts/benchmarks.js`)) as { benchmarks: Record<string, { commands: string[] }> }
  const programs = Object.values(benchmarks).flatMap(({ commands }) => commands.join(' ').match(/\S+\.js/g)!)
  t.strictSame(
    programs.filter(path => !existsSync(path)),
    [],
    'no program is missing',
  )
})

t.test('flags and the exit code pass through', async t => {
  t.match(bench('path', '--only', 'nothing'), { status: 1, stderr: /no scenario nothing/ }, 'a named benchmark')
  t.match(bench('--only', 'starts', '--help'), { status: 0, stdout: /--only {2}starts/ }, '--only selects parts of production')
  t.match(bench('nothing'), { status: 2, stderr: /npm run bench -- list/ }, 'an unknown name is refused')
})

const withOnlyNode = (...args: string[]) =>
  spawnSync(process.execPath, ['scripts/bench.js', ...args], { encoding: 'utf8', env: { PATH: t.testdirName } })

t.test('a benchmark names what it lacks before it starts', async t => {
  const reasons = { production: /etcd-server/, names: /unshare/, fleet: /unshare/, wan: /util-linux/, neighbour: /wrk.*nghttp2-client/s }
  for (const [name, stderr] of Object.entries(reasons)) t.match(withOnlyNode(name), { status: 2, stdout: /^$/, stderr }, name)
})

t.test('the default benchmark needs no program in the PATH', { timeout: 180_000, skip: onlyDeep }, async t => {
  const { status, stdout, stderr } = withOnlyNode('--rounds', '1', '--seconds', '0.1')
  t.equal(status, 0, stderr)
  t.match(stderr, /^\[\d+ s\] peer-small-64: round 1 of 1$/m, 'progress is shown')
  t.match(stdout, /find the route +\d+ ns +\d+ ns\n +authorize a caller +\d+ ns +\d+ ns/, 'decisions with few and many rules')
  for (const row of ['isthmus +3', 'direct +0', 'http-proxy +2']) t.match(stdout, new RegExp(`^ +${row} +[1-9]`, 'm'), row)
  t.match(stdout, /^isthmus carried \d.*^ +production /ms, 'the result is explained, and longer benchmarks are named')
})
