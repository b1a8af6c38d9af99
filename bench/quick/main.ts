/** `npm run bench`: the hot routing path in about two minutes, with only Node. It runs a selection of the benchmarks `micro` and `path`. */
import { loadavg } from 'node:os'
import { Command } from 'commander'
import { messageOf } from '../../src/lib/errors.ts'
import { invalid } from '../flags.ts'
import { progress } from '../machine/progress.ts'
import { benchPath } from '../path/bench.ts'
import { chosen } from '../path/scenarios.ts'
import { callsText } from './calls.ts'
import { measureDecisions } from './decisions.ts'

const longerBenchmarks = `Longer benchmarks, each run by "npm run bench -- NAME":
  production  with ACLs, logs, traces and three servers; 40 minutes, needs etcd
  path        more protocols and sizes, with confidence intervals; over 80 minutes, or choose with --only
  latency     percentiles of newly started proxies
  list        shows all of them
To test your own services, see: isthmus load --help`

const { rounds, seconds } = new Command('npm run bench --')
  .description('Measures routing decisions, authorization and a peered call.')
  .option(
    '--rounds <number>',
    'how often each proxy is measured',
    text => (/^[1-9]\d*$/.test(text) ? Number(text) : invalid('Write a whole number above 0.')),
    3,
  )
  .option(
    '--seconds <number>',
    'length of each measurement',
    text => (Number(text) > 0 ? Number(text) : invalid('Write a number above 0.')),
    2,
  )
  .addHelpText('after', `\n${longerBenchmarks}`)
  .parse()
  .opts<{ rounds: number; seconds: number }>()

async function main(): Promise<void> {
  const load = loadavg()[0]!
  progress('measuring decisions')
  console.log(`\n${await measureDecisions(seconds)}\n`)
  const report = await benchPath({
    ...chosen(['peer-small-64', 'peer-open-500']),
    rounds,
    seconds,
    warmUpSeconds: 3 * seconds,
    nodes: [],
    builds: [],
    against: undefined,
    progress,
    missing: () => undefined,
    done: () => undefined,
  })
  console.log(`\n${callsText(report, load)}\n\n${longerBenchmarks}`)
  const isMeasured = report.scenarios.every(({ measured }) => measured.some(({ name }) => name === 'isthmus'))
  if (!isMeasured) throw new Error('isthmus was not measured; its line with NOT MEASURED has the reason.')
}

await main().catch((error: unknown) => {
  console.error(messageOf(error))
  process.exitCode = 1
})
