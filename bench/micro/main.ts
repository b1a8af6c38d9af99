/**
 * Measures pure functions in nanoseconds. `node dist/bench/micro/main.js [FILE]` prints a table, and writes it as JSON if a file is given. Times depend on the
 * machine. test/mesh/plan/cost.test.ts checks that a decision costs the same with ten thousand intentions as with ten.
 */
import { existsSync, writeFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { parseArgs } from 'node:util'
import { cases as aclCases } from './acl.ts'
import { cases as balanceCases } from './balance.ts'
import { dnsCases } from './dns.ts'
import { measure, type Case, type Measurement } from './measure.ts'
import { casesOf, sizes, worstCases } from './mesh.ts'
import { routeCounts, routingCases, wholeCase } from './routing.ts'

const { positionals, values } = parseArgs({ allowPositionals: true, options: { help: { type: 'boolean', short: 'h', default: false } } })
if (values.help) {
  console.log('node dist/bench/micro/main.js [FILE]: prints nanoseconds for each case, and writes them to FILE as JSON')
  process.exit(0)
}
const path = positionals[0]

/** Cases for the HTTP codec. */
async function codecCases(): Promise<Case[]> {
  const file = new URL('./http1.js', import.meta.url)
  if (!existsSync(file)) return []
  const { cases } = (await import(file.href)) as { cases: Case[] }
  return cases
}

function table(measurements: readonly Measurement[]): string {
  const width = Math.max(...measurements.map(({ name }) => name.length))
  const rows = measurements.map(
    ({ name, ns, spread }) => `${name.padEnd(width)}  ${ns.toFixed(1).padStart(10)}  ${spread.toFixed(2).padStart(7)}`,
  )
  return [`${'case'.padEnd(width)}  ${'ns'.padStart(10)}  ${'spread'.padStart(7)}`, ...rows].join('\n')
}

const dns = await dnsCases()
const cases = [
  ...sizes.flatMap(casesOf),
  ...worstCases(),
  ...routeCounts.flatMap(routingCases),
  wholeCase(10, 10),
  wholeCase(1000, 10_000),
  ...balanceCases,
  ...aclCases,
  ...(await codecCases()),
  ...dns.cases,
]
const measurements: Measurement[] = []
for (const each of cases) measurements.push(await measure(each))
await dns.close()
console.log(table(measurements))
if (path !== undefined) {
  const report = { node: process.version, cpu: cpus()[0]?.model ?? '', measurements }
  writeFileSync(path, `${JSON.stringify(report, undefined, 2)}\n`)
}
