/** `npm run bench -- latency`: request latency through newly started proxies. The contenders take turns in each round. */
import { writeFileSync } from 'node:fs'
import { parseArgs } from 'node:util'
import { setFlagsFromString } from 'node:v8'
import { openLoop } from '../../src/cli/commands/diagnostics/load/loops.ts'
import { moveTo } from '../machine/programs.ts'
import { progress } from '../machine/progress.ts'
import { scratchDirectory } from '../machine/scratch.ts'
import { startBackend } from '../path/backend.ts'
import { mintCertificates } from '../path/certificates.ts'
import { builds, fieldOf } from '../path/contenders.ts'
import type { Ground } from '../path/pair.ts'
import { thisMachine } from '../path/report.ts'
import { machineLine, missingLine } from '../path/table.ts'
import { startDailyLife } from './daily-life.ts'
import { latencyChart, latencyTable, type Results } from './report.ts'
import { measureRound, targetAt, type Load } from './round.ts'

const loads: Load[] = [
  { name: '20', rate: 20, seconds: 15 },
  { name: '200', rate: 200, seconds: 15 },
  { name: '200-limited', rate: 200, seconds: 15, millicores: 250 },
  { name: '200-peered', rate: 200, seconds: 15, isPeered: true },
  { name: '200-warm', rate: 200, seconds: 15, isPeered: true, isWarm: true },
  { name: '2000', rate: 2000, seconds: 8 },
  { name: '200-daily', rate: 200, seconds: 60, isDaily: true },
  { name: '100-tcp', rate: 100, seconds: 15, isTcp: true },
]
const names = loads.map(({ name }) => name)

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string' },
    only: { type: 'string', default: names.join(',') },
    against: { type: 'string', default: 'envoy,nginx' },
    node: { type: 'string', multiple: true, default: [] },
    build: { type: 'string', multiple: true, default: [] },
    svg: { type: 'string' },
  },
})
const wish = { nodes: values.node, builds: values.build, against: values.against.split(',') }
const only = values.only.split(',')
if (only.some(name => !names.includes(name))) throw new Error(`--only ${values.only}: choose from ${names.join(', ')}`)

async function measureLoad(load: Load, ground: Ground): Promise<Results> {
  const field = fieldOf(load.isPeered ? 'peer-tcp' : load.isTcp ? 'tcp' : 'http', wish)
  for (const each of field.absent) console.error(missingLine(each))
  const contenders = field.contenders.filter(({ name }) => name !== 'direct' || wish.against.includes(name))
  if (load.isDaily) builds(wish).forEach(({ build }, i) => (contenders[i]!.start = () => startDailyLife(build, ground)))
  const results: Results = new Map(contenders.map(({ name }) => [name, []]))
  for (let round = 0; round < Number(values.rounds); round++) {
    progress(`${load.name}: round ${round + 1} of ${values.rounds}`)
    for (const each of contenders) results.get(each.name)!.push(await measureRound(each, ground, load))
    contenders.push(contenders.shift()!)
  }
  return results
}

console.log(machineLine(thisMachine()))
for (const { name, version } of builds(wish)) console.log(`${name}: ${version}`)
moveTo('load', process.pid)
const directory = scratchDirectory()
const backend = await startBackend(directory)
const ground: Ground = { directory, backend, certificates: await mintCertificates(directory), protocol: 'http' }
// Only the load generator is warmed up.
await openLoop(targetAt(backend.http), { connections: 100, usesAll: true, rate: 5000, durationMs: 2000 })
// Each round has a new thread for the arrivals, whose optimization would delay requests.
setFlagsFromString('--no-turbofan')
const measured = new Map<Load, Results>()
for (const each of loads.filter(({ name }) => only.includes(name))) {
  if (each.millicores && process.getuid?.() !== 0) {
    console.log(missingLine({ name: each.name, reason: 'a CPU limit needs root' }))
    continue
  }
  const load = { ...each, seconds: Number(values.seconds ?? each.seconds) }
  const results = await measureLoad(load, ground)
  measured.set(load, results)
  console.log(latencyTable(load, results))
}
if (values.svg) writeFileSync(values.svg, latencyChart(measured))
await backend.stop()
