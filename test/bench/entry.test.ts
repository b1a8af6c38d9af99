// The entry point of the benchmarks lists them, starts them with their flags, and knows the name of each npm script.
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import t from 'tap'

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
  t.match(bench('--help'), { status: 0, stdout: /--only {2}starts/ }, 'production is the default')
  t.match(bench('nothing'), { status: 2, stderr: /npm run bench -- list/ }, 'an unknown name is refused')
})
