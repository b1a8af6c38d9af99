/**
 * `npm run bench:envoys`: an agent with a large catalog serves real Envoys, beside a Consul that does the same, in turns: the time and the agent's CPU for a change
 * of health that concerns all Envoys, memory, and the requests that fail while the agent of isthmus restarts.
 */
import { once } from 'node:events'
import { mkdirSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { dirname } from 'node:path'
import { parseArgs } from 'node:util'
import { messageOf } from '../../src/lib/errors.ts'
import { consulBin, ConsulProcess } from '../../test/interop/consul-process.ts'
import { freePorts } from '../../test/support/free-ports.ts'
import { ClusterProcess } from '../../test/support/processes.ts'
import { bulkPorts } from '../machine/bulk-ports.ts'
import { residentBytes } from '../machine/process.ts'
import { findEnvoy, versionOf } from '../machine/programs.ts'
import { thisMachine } from '../path/report.ts'
import { pairedRatio, quantile, summarise } from '../path/statistics.ts'
import { aligned } from '../path/table.ts'
import { measureIdle, measureRound, type Change, type Round } from './changes.ts'
import { Mesh, type Ground } from './mesh.ts'
import { measureRestart, type Restart } from './restart.ts'

const usage = `npm run bench:envoys -- [--services 1000] [--instances 5] [--envoys 20] [--upstreams 10] [--rounds 8] [--changes 20] [--idle 10]
  [--restarts 1] [--json bench/results/envoys.json]

--upstreams is the number for each Envoy, --changes that of the changes of health in a round; one more round before them is not counted
--idle is the seconds in which the CPU of an idle agent is measured, --restarts how often the agent of isthmus gets each of SIGTERM and SIGKILL
CONSUL_BIN names the Consul to measure beside; ENVOY_BIN an Envoy that is not in the PATH`

const { values } = parseArgs({
  options: {
    services: { type: 'string', default: '1000' },
    instances: { type: 'string', default: '5' },
    envoys: { type: 'string', default: '20' },
    upstreams: { type: 'string', default: '10' },
    rounds: { type: 'string', default: '8' },
    changes: { type: 'string', default: '20' },
    idle: { type: 'string', default: '10' },
    restarts: { type: 'string', default: '1' },
    json: { type: 'string', default: 'bench/results/envoys.json' },
    help: { type: 'boolean', short: 'h', default: false },
  },
})
if (values.help) {
  console.log(usage)
  process.exit(0)
}

function count(flag: Exclude<keyof typeof values, 'json' | 'help'>, least = 1, most = 100_000): number {
  const number = Number(values[flag])
  if (Number.isInteger(number) && number >= least && number <= most) return number
  throw new Error(`--${flag} ${values[flag]}: give a whole number from ${least} to ${most}`)
}

interface Measured {
  name: string
  rounds: Round[]
  /** As a share of a core. */
  idle: number
  memoryMiB: number
}

const short = (value: number) => value.toFixed(value >= 100 ? 0 : value >= 10 ? 1 : 2)
const cpuOfChange = ({ rounds, idle }: Measured) => rounds.map(each => (each.cpuMs - idle * each.elapsedMs) / each.changes.length)

function timeOf(key: keyof Change, q: number): (measured: Measured) => string {
  return ({ rounds }) =>
    short(
      quantile(
        rounds.flatMap(({ changes }) => changes.map(each => each[key])),
        q,
      ),
    )
}

const rows: Record<string, (measured: Measured) => string> = {
  'the last Envoy has acknowledged a change, p50 ms': timeOf('acknowledgedMs', 0.5),
  'the same, p99 ms': timeOf('acknowledgedMs', 0.99),
  'the agent has sent it to the last Envoy, p50 ms': timeOf('sentMs', 0.5),
  "the agent's CPU for a change, less idle, ms": measured => {
    const { median, p25, p75 } = summarise(cpuOfChange(measured))
    return `${short(median)} [${short(p25)}-${short(p75)}]`
  },
  'its CPU when idle, % of a core': ({ idle }) => short(idle * 100),
  'its memory, MiB': ({ memoryMiB }) => String(memoryMiB),
}

function report(all: readonly Measured[], restarts: readonly Restart[]): string {
  const table = Object.entries(rows).map(([name, cell]) => [name, ...all.map(cell)])
  const lines = [aligned([['', ...all.map(each => each.name)], ...table]), '']
  if (all.length > 1) {
    const { median, low, high } = pairedRatio(cpuOfChange(all[0]!), cpuOfChange(all[1]!))
    lines.push(`CPU for a change, isthmus / consul: ${median.toFixed(2)} (${low.toFixed(2)}-${high.toFixed(2)})`)
  }
  for (const { signal, sent, failures, agentBackMs, envoysBackMs } of restarts) {
    const back = `the agent was back after ${(agentBackMs / 1000).toFixed(1)} s, all Envoys after ${(envoysBackMs / 1000).toFixed(1)} s`
    lines.push(`restart by ${signal}: ${failures.length} of ${sent} requests failed; ${back}`, ...new Set(failures))
  }
  return lines.join('\n')
}

async function prepareGround(envoyBin: string): Promise<Ground> {
  const services = count('services', 2)
  const sizes = { services, instances: count('instances'), envoys: count('envoys', 2, 40), upstreams: count('upstreams', 2, services + 1) }
  const app = createServer({ keepAliveTimeout: 0 }, (_, response) => response.end('ok')).listen(0, '127.0.0.1')
  await once(app, 'listening')
  return { ...sizes, envoyBin, appPort: (app.address() as AddressInfo).port, upstreamPorts: await bulkPorts(sizes.upstreams) }
}

const meshes: Mesh[] = []

async function startMesh(mesh: Mesh, grpcPort: number): Promise<void> {
  meshes.push(mesh)
  console.error(`${mesh.name}: filling the catalog and starting the Envoys`)
  await mesh.fill()
  await mesh.startEnvoys(grpcPort, `127.2.${meshes.length}`)
}

async function measureAll(rounds: number, changes: number, idleSeconds: number): Promise<Measured[]> {
  const measured = new Map(meshes.map(mesh => [mesh, [] as Round[]]))
  for (const mesh of meshes) await measureRound(mesh, changes)
  for (let round = 0; round < rounds; round += 1) {
    console.error(`round ${round + 1} of ${rounds}`)
    for (const mesh of round % 2 === 0 ? meshes : meshes.toReversed()) measured.get(mesh)!.push(await measureRound(mesh, changes))
  }
  console.error('idle')
  return Promise.all(
    meshes.map(async mesh => ({
      name: mesh.name,
      rounds: measured.get(mesh)!,
      memoryMiB: Math.round(residentBytes(mesh.pid) / 2 ** 20),
      idle: await measureIdle(mesh, idleSeconds),
    })),
  )
}

async function main(): Promise<void> {
  const envoyBin = findEnvoy()
  if (envoyBin === undefined) throw new Error('there is no Envoy in the PATH: name one with ENVOY_BIN')
  const [rounds, changes, idleSeconds, restartCount] = [count('rounds'), count('changes'), count('idle'), count('restarts', 0)]
  const ground = await prepareGround(envoyBin)
  const [grpc] = (await freePorts(1)) as [number]
  const cluster = await ClusterProcess.startInsecure('dc1', {}, { grpc })
  await startMesh(new Mesh('isthmus', cluster, ground), grpc)
  if (consulBin) {
    const consul = await ConsulProcess.start('dc1')
    await startMesh(new Mesh('consul', consul, ground), consul.ports.grpc)
  }
  const results = await measureAll(rounds, changes, idleSeconds)
  await meshes[1]?.stop()
  const restarts: Restart[] = []
  for (let i = 0; i < restartCount; i += 1)
    for (const signal of ['SIGTERM', 'SIGKILL'] as const) restarts.push(await measureRestart(meshes[0]!, cluster, signal))
  const { cpu, cores, kernel, node } = thisMachine()
  const machine = `${cpu}, ${cores} cores, Linux ${kernel}, Node ${node}, Envoy ${versionOf(envoyBin, '--version')}`
  const beside = consulBin ? `Consul ${versionOf(consulBin, '--version')}` : 'NOT MEASURED: consul: name it with CONSUL_BIN'
  const sizes = `${ground.services} services of ${ground.instances}, ${ground.envoys} Envoys with ${ground.upstreams} upstreams`
  console.log(`${sizes}; ${rounds} rounds of ${changes} changes\n${report(results, restarts)}\n\n${machine}\n${beside}`)
  mkdirSync(dirname(values.json), { recursive: true })
  writeFileSync(values.json, `${JSON.stringify({ machine, ...values, results, restarts }, undefined, 2)}\n`)
}

try {
  await main()
} catch (error) {
  console.error(messageOf(error))
  process.exitCode = 1
}
await Promise.all(meshes.map(mesh => mesh.stop()))
process.exit()
