/**
 * `npm run bench:servers`: a cluster of three servers on etcd beside a Consul of three servers, on the same machine and in turns: writes of keys, changes of
 * health from one server to another, the time without writes after a process was killed, and memory.
 */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { parseArgs } from 'node:util'
import { messageOf } from '../../src/lib/errors.ts'
import { consulBin } from '../../test/interop/consul-process.ts'
import { etcdBin, startConsul, startIsthmus, stopCluster, type Cluster } from '../../test/servers/clusters.ts'
import { loopbackHost } from '../../test/servers/hosts.ts'
import { residentBytes } from '../machine/process.ts'
import { versionOf } from '../machine/programs.ts'
import { endsWithUs, scratchDirectory } from '../machine/scratch.ts'
import { thisMachine } from '../path/report.ts'
import { pairedRatio, quantile, summarise } from '../path/statistics.ts'
import { aligned } from '../path/table.ts'
import { measureHealthChanges, registerInstances } from './health.ts'
import { measureOutage, victims, type Victim } from './outage.ts'
import { measureWrites } from './writes.ts'

const usage = `npm run bench:servers -- [--rounds 10] [--seconds 5] [--changes 60] [--deaths 3] [--warm 20] [--json bench/results/servers.json]

--seconds is the time of each measurement of writes, --changes the changes of health in a round, --deaths how often each kind of process is killed;
--warm the seconds of writes before, until Node has compiled what is used often: without it, a write costs two to three times as much
CONSUL_BIN names the Consul to measure beside; ETCD_BIN an etcd that is not in the PATH`

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '10' },
    seconds: { type: 'string', default: '5' },
    changes: { type: 'string', default: '60' },
    deaths: { type: 'string', default: '3' },
    warm: { type: 'string', default: '20' },
    json: { type: 'string', default: 'bench/results/servers.json' },
    help: { type: 'boolean', short: 'h', default: false },
  },
})
if (values.help) {
  console.log(usage)
  process.exit(0)
}

/** What is measured in each round, in the order of the report. */
const figures = [
  'write with 1 writer, p50 ms',
  'write with 1 writer, p99 ms',
  'CPU of a write with 1 writer, µs',
  'writes/s with 32 writers',
  'CPU of a write with 32 writers, µs',
  'of it etcd, µs',
  'write with 32 writers, p99 ms',
  'change of health at another server, p50 ms',
  'change of health at another server, p99 ms',
] as const
type Round = Record<(typeof figures)[number], number>

interface Measured {
  cluster: Cluster
  rounds: Round[]
  memoryMiB: Record<string, number>
  /** Seconds without writes. */
  outages: Partial<Record<Victim, number[]>>
}

async function measureRound(cluster: Cluster, seconds: number, changes: number): Promise<Round> {
  const alone = await measureWrites(cluster, 1, seconds)
  const many = await measureWrites(cluster, 32, seconds)
  const health = await measureHealthChanges(cluster, changes)
  return {
    'write with 1 writer, p50 ms': alone.latencyMs.p50,
    'write with 1 writer, p99 ms': alone.latencyMs.p99,
    'CPU of a write with 1 writer, µs': alone.cpuMicros,
    'writes/s with 32 writers': many.perSecond,
    'CPU of a write with 32 writers, µs': many.cpuMicros,
    'of it etcd, µs': many.etcdMicros,
    'write with 32 writers, p99 ms': many.latencyMs.p99,
    'change of health at another server, p50 ms': quantile(health, 0.5),
    'change of health at another server, p99 ms': quantile(health, 0.99),
  }
}

/** Of each kind of process the largest. */
function memoryOf({ servers, etcd }: Cluster): Record<string, number> {
  const largest = (all: Cluster['servers']) => Math.round(Math.max(...all.map(({ pid }) => residentBytes(pid))) / 2 ** 20)
  return { server: largest(servers), ...(etcd.length > 0 && { etcd: largest(etcd) }) }
}

const short = (value: number) => (value >= 100 ? value.toFixed(0) : value.toFixed(value >= 10 ? 1 : 2))

function report([ours, theirs]: readonly Measured[]): string {
  const all = theirs ? [ours!, theirs] : [ours!]
  const rows = figures.map(figure => {
    const of = ({ rounds }: Measured) => rounds.map(round => round[figure])
    const cells = all.map(each => {
      const { median, p25, p75 } = summarise(of(each))
      return `${short(median)} [${short(p25)}-${short(p75)}]`
    })
    const ratio = theirs && theirs.rounds[0]![figure] > 0 && pairedRatio(of(ours!), of(theirs))
    return [figure, ...cells, ratio ? `${ratio.median.toFixed(2)} (${ratio.low.toFixed(2)}-${ratio.high.toFixed(2)})` : '']
  })
  const outages = victims.map(victim => {
    const cells = all.map(({ outages: { [victim]: times } }) => times?.map(time => time.toFixed(1)).join(', ') ?? '-')
    return [`s without writes after the death of: ${victim}`, ...cells]
  })
  const memory = all.map(({ memoryMiB }) => Object.entries(memoryMiB).map(([kind, mib]) => `${kind} ${mib}`)).map(each => each.join(', '))
  const names = all.map(({ cluster }) => cluster.name)
  return aligned([['', ...names, ...(theirs ? [names.join(' / ')] : [])], ...rows, ...outages, ['memory of each process, MiB', ...memory]])
}

async function main(): Promise<void> {
  const [rounds, seconds, changes, deaths] = [values.rounds, values.seconds, values.changes, values.deaths].map(Number) as [
    number,
    number,
    number,
    number,
  ]
  const hosts = (first: number) => [first, first + 1, first + 2].map(last => loopbackHost(last, endsWithUs))
  const directory = scratchDirectory()
  const clusters = [await startIsthmus({ hosts: hosts(11), directory: join(directory, 'isthmus') })]
  if (consulBin) clusters.push(await startConsul(consulBin, { hosts: hosts(21), directory: join(directory, 'consul') }))
  const measured = clusters.map((cluster): Measured => ({ cluster, rounds: [], memoryMiB: {}, outages: {} }))
  for (const { cluster } of measured) {
    await registerInstances(cluster)
    await measureWrites(cluster, 32, Number(values.warm))
    await measureRound(cluster, 1, 10)
  }
  for (let round = 0; round < rounds; round += 1) {
    for (const each of round % 2 === 0 ? measured : measured.toReversed()) {
      each.rounds.push(await measureRound(each.cluster, seconds, changes))
    }
  }
  for (const each of measured) each.memoryMiB = memoryOf(each.cluster)
  for (let death = 0; death < deaths; death += 1) {
    for (const victim of victims) {
      for (const { cluster, outages } of measured) {
        const ms = await measureOutage(cluster, victim)
        if (ms !== undefined) (outages[victim] ??= []).push(ms / 1000)
      }
    }
  }
  await Promise.all(clusters.map(stopCluster))
  const { cpu, cores, kernel, node } = thisMachine()
  const machine = `${cpu}, ${cores} cores, Linux ${kernel}, Node ${node}, etcd ${versionOf(etcdBin, '--version')}`
  const missing = consulBin ? `Consul ${versionOf(consulBin, '--version')}` : 'NOT MEASURED: consul: name it with CONSUL_BIN'
  console.log(`${report(measured)}\n\n${machine}\n${missing}`)
  mkdirSync(dirname(values.json), { recursive: true })
  const results = measured.map(({ cluster: { name }, ...figuresOf }) => ({ name, ...figuresOf }))
  writeFileSync(values.json, `${JSON.stringify({ machine, ...values, results }, undefined, 2)}\n`)
}

try {
  await main()
  process.exit(0)
} catch (error) {
  console.error(messageOf(error))
  process.exit(1)
}
