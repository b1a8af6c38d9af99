/**
 * Simulates failover between clusters with capacities and queues, with the module that the proxy uses. Prints Markdown, and exits with 1 if
 * a goal is missed.
 */
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { Command } from 'commander'
import { invalid } from '../flags.ts'
import { cases as ownCases, type Case } from './cases.ts'
import { randomCase, randomGoals } from './random-cases.ts'
import { compare } from './simulate.ts'

const count = (text: string) => (/^\d+$/.test(text) ? Number(text) : invalid('It must be a whole number.'))

const command = new Command('bench -- failover')
  .argument('[cases-file]', 'a module that exports `cases` as bench/failover/cases.ts does')
  .option('--random <count>', 'the number of random cases (default: 200, or none with a file)', count)
  .option('--seed <number>', 'the seed of the first random case', count, 1)
  .parse()
const [file] = command.args
const { random = file === undefined ? 200 : 0, seed } = command.opts<{ random?: number; seed: number }>()

async function casesOf(path: string): Promise<Record<string, Case>> {
  // npm runs the benchmark in the project's root, and states where it was called.
  const url = pathToFileURL(resolve(process.env['INIT_CWD'] ?? '', path))
  const loaded = await import(url.href).catch((error: Error) => command.error(`cannot load ${path}: ${error.message}`))
  return (loaded as { cases?: Record<string, Case> }).cases ?? command.error(`${path} does not export "cases"`)
}

const printRow = (...cells: string[]) => console.log(`| ${cells.join(' | ')} |`)
const percent = (value: number) => `${value.toFixed(1)}%`

printRow('Case', 'No failover', 'isthmus', 'Worst seed', 'Moved', 'Goal')
console.log(`|${'---|'.repeat(6)}`)
for (const [name, scenario] of Object.entries(file === undefined ? ownCases : await casesOf(file))) {
  const { goal = 0, maxMoved } = scenario
  const { withoutFailover, good, worst, moved } = compare(scenario, 9)
  const isMet = good >= goal && moved <= (maxMoved ?? 100)
  if (!isMet) process.exitCode = 1
  const goals = `${goal}%${maxMoved === undefined ? '' : `, moved ${maxMoved}%`}${isMet ? '' : ': MISSED'}`
  printRow(name, ...[withoutFailover, good, worst, moved].map(percent), goals)
}

if (random > 0) {
  const gains = Array.from({ length: random }, (_, i) => compare(randomCase(seed + i), 3)).map(each => each.good - each.withoutFailover)
  const [mean, worst] = [gains.reduce((sum, gain) => sum + gain) / random, Math.min(...gains)]
  const worse = (100 * gains.filter(gain => gain < -randomGoals.points).length) / random
  const isMet = worse <= randomGoals.percent && worst >= -randomGoals.mostPoints
  if (!isMet) process.exitCode = 1
  console.log(
    `\n${random} random cases: failover gains ${mean.toFixed(1)} points on average. ${percent(worse)} lose more than ${randomGoals.points} points ` +
      `(goal: ${randomGoals.percent}%), and the worst loses ${(-worst).toFixed(1)} (goal: ${randomGoals.mostPoints})${isMet ? '.' : ': MISSED'}`,
  )
}
