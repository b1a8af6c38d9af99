/** `npm run bench -- operations`: times each operation of an agent beside Consul, and prints the worst gaps first. */
import { join } from 'node:path'
import { Command } from 'commander'
import { consulBin } from '../../test/interop/consul-process.ts'
import { cliPath } from '../../test/support/processes.ts'
import { build } from '../flags.ts'
import { progress } from '../machine/progress.ts'
import { aligned, missingLine, short } from '../path/table.ts'
import { Lab } from './lab.ts'
import { measure } from './measure.ts'
import { operations } from './list.ts'

const flags = new Command('npm run bench -- operations')
  .option('--services <counts>', 'the numbers of shared services', text => text.split(',').map(Number), [200, 2000])
  .option('--only <pattern>', 'a regular expression for the names of the rows', text => new RegExp(text))
  .option('--rounds <count>', 'the measured rounds of each operation', Number, 5)
  .option('--build <dist>', 'measure another build', build)
  .parse()
  .opts<{ services: number[]; only?: RegExp; rounds: number; build?: string }>()

const selected = operations.filter(({ name }) => flags.only?.test(name) ?? true)
const shown = (value: number | undefined) => (value === undefined ? '' : short(value))

async function operationsTable(services: number): Promise<string> {
  progress(`sharing ${services} services`)
  const ours = await Lab.start(services, flags.build ? join(flags.build, 'bin/isthmus.js') : cliPath)
  const theirs = consulBin && selected.some(each => !each.isOurs) ? await Lab.start(services) : undefined
  const rows: { gap: number; cells: string[] }[] = []
  for (const operation of selected) {
    progress(operation.name)
    const { cpuMs, dnsDelayMs } = await measure(ours, operation, flags.rounds)
    const consul = theirs && !operation.isOurs ? await measure(theirs, operation, flags.rounds) : undefined
    const goalMs = operation.goalMs ?? consul?.cpuMs
    const gap = goalMs === undefined ? undefined : cpuMs / goalMs
    rows.push({ gap: gap ?? 0, cells: [operation.name, ...[cpuMs, consul?.cpuMs, goalMs, gap, dnsDelayMs, consul?.dnsDelayMs].map(shown)] })
  }
  await Promise.all([ours.stop(), theirs?.stop()])
  const head = [`${services} services`, 'CPU ms', 'Consul', 'goal', 'CPU / goal', 'longest DNS delay, ms', 'Consul']
  return aligned([head, ...rows.sort((a, b) => b.gap - a.gap).map(each => each.cells)])
}

if (selected.length > 0) for (const services of flags.services) console.log(`${await operationsTable(services)}\n`)
if (!consulBin) console.log(missingLine({ name: 'Consul', reason: 'name it with CONSUL_BIN' }))
