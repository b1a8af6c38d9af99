/**
 * CPU and PSS of 20 services in 10 pairs, at 30 requests/s each: one `sidecar --all`, 20 sidecars, 20 nginx and 20 Envoys. All write access logs; all but nginx trace 1%.
 * They take turns in each round, and are young processes, as they stay for long at this rate.
 */
import { copyFileSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { freePorts } from '../test/support/free-ports.ts'
import { call, until } from '../test/support/processes.ts'
import { dueTimes, nowMs, type arrivals } from '../src/cli/commands/diagnostics/load/arrivals.ts'
import { openLoop } from '../src/cli/commands/diagnostics/load/loops.ts'
import { cpuMicros, tree } from './machine/process.ts'
import { findEnvoy, moveTo, which } from './machine/programs.ts'
import { scratchDirectory } from './machine/scratch.ts'
import { startBackend } from './path/backend.ts'
import { mintCertificates } from './path/certificates.ts'
import { startEnvoyPair } from './path/pairs/envoy.ts'
import { Mesh, thisBuild } from './path/pairs/isthmus.ts'
import { startNginxPair } from './path/pairs/nginx.ts'
import { logging, Records, tracing } from './path/records.ts'
import { bootstrap, pairedRatio, type Interval } from './path/statistics.ts'

const { values } = parseArgs({ options: { rounds: { type: 'string', default: '9' }, seconds: { type: 'string', default: '4' } } })
const [rounds, seconds] = [Number(values.rounds), Number(values.seconds)]
if (!(rounds >= 1 && seconds > 0)) throw new Error('--rounds and --seconds must be positive numbers')
const pairs = 10
const rate = 30
const hasLibnode = Reflect.get(process.config.variables, 'node_shared') === true
if (hasLibnode) console.log('This Node is a shared library, whose pages all its processes share: PSS is understated')

interface Host {
  name: string
  ports: number[]
  pids: number[]
  cpu: number[]
  pss: number[]
}

const directory = scratchDirectory()
const backend = await startBackend(directory)
const records = await Records.start(directory)
const newHost = (name: string): Host => ({ name, ports: [], pids: [], cpu: [], pss: [] })

async function startSidecars(isShared: boolean): Promise<Host> {
  const host = newHost(isShared ? 'sidecar --all' : `${2 * pairs} sidecars`)
  // As on a real host, the proxies share the pages of their executable only with their agent.
  const node = hasLibnode ? thisBuild.node : join(directory, isShared ? 'node-shared' : 'node-separate')
  if (!hasLibnode) copyFileSync(thisBuild.node, node)
  const mesh = await Mesh.start({ ...thisBuild, node }, { directory }, 'dc1')
  await mesh.addDefaults({ ...logging(records), ...tracing(records) })
  const start = async (...args: string[]) => host.pids.push((await mesh.proxy('measured', 'sidecar', ...args)).child.pid!)
  for (let i = 0; i < pairs; i++) {
    const [Port, LocalBindPort] = (await freePorts(2)) as [number, number]
    const [web, api] = [`web-${i}`, `api-${i}`]
    await mesh.serve(api, backend.http, 'http', [{ Name: web, Action: 'allow' }])
    const SidecarService = { Port, Proxy: { Upstreams: [{ DestinationName: api, LocalBindPort }] } }
    await mesh.api('PUT', '/v1/agent/service/register', { Name: web, Port: 9, Connect: { SidecarService } })
    host.ports.push(LocalBindPort)
    if (!isShared) await Promise.all([start('--for', api), start('--for', web)])
  }
  if (isShared) await start('--all')
  return host
}

async function startOthers(name: string, program: string, startPair: typeof startNginxPair): Promise<Host> {
  const host = newHost(`${2 * pairs} ${name}`)
  const certificates = await mintCertificates(directory)
  for (let i = 0; i < pairs; i++) {
    const { port, processes } = await startPair(program, { directory, certificates, backend, protocol: 'http', production: records })
    host.ports.push(port)
    host.pids.push(...processes.map(each => each.pid))
  }
  return host
}

/** Latency is not measured, so timers suffice in place of a thread for each pair. */
const timedArrivals: typeof arrivals = async (schedule, due) => {
  const startMs = nowMs()
  for (const atMs of dueTimes(schedule)) due(await delay(Math.max(0, startMs + atMs - nowMs()), startMs + atMs))
  return startMs
}

/** Returns the number of requests. */
async function load({ name, ports }: Host): Promise<number> {
  const target = { host: '127.0.0.1', method: 'GET', bytes: Buffer.from('GET /small HTTP/1.1\r\nHost: api\r\n\r\n'), timeoutMs: 5000 }
  const reports = await Promise.all(
    ports.map(port => openLoop({ ...target, port }, { connections: 2, rate, durationMs: seconds * 1000 }, timedArrivals)),
  )
  const failed = reports.find(({ statuses, requests }) => (statuses['200'] ?? 0) !== requests)
  if (failed) throw new Error(`requests through ${name} failed: ${JSON.stringify(failed)}`)
  return reports.reduce((sum, each) => sum + each.requests, 0)
}

const pssMiB = (pid: number) => tree(pid).reduce((sum, each) => sum + ownPssMiB(each), 0)
const ownPssMiB = (pid: number) => Number(/^Pss: +(\d+)/m.exec(readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8'))![1]) / 1024
const total = ({ pids }: Host, read: (pid: number) => number) => pids.reduce((sum, pid) => sum + read(pid), 0)
const shown = ({ median, low, high }: Interval, digits: number) =>
  `${median.toFixed(digits)} (${low.toFixed(digits)}-${high.toFixed(digits)})`

const [nginx, envoy] = [which('nginx'), findEnvoy()]
if (!envoy) console.log('Envoy is left out: set ENVOY_BIN')
const hosts = [await startSidecars(true), await startSidecars(false)]
if (nginx) hosts.push(await startOthers('nginx', nginx, startNginxPair))
if (envoy) hosts.push(await startOthers('Envoys', envoy, startEnvoyPair))
moveTo('load', process.pid)
for (const host of hosts) {
  for (const port of host.ports) await until(`a call through ${host.name}`, async () => (await call(port, '/small')).status === 200)
  await load(host)
}
for (let round = 0; round < rounds; round++) {
  for (const host of round % 2 === 0 ? hosts : hosts.toReversed()) {
    const before = total(host, cpuMicros)
    const requests = await load(host)
    host.cpu.push((total(host, cpuMicros) - before) / requests)
    host.pss.push(total(host, pssMiB))
  }
}
const silent = records.close()
if (silent.length > 0) throw new Error(`no logs or spans from ${silent.join(', ')}`)
const base = hosts.at(-1)!
console.log(`Node ${process.version}, ${rounds} rounds of ${seconds} s; medians with 95% intervals\n`)
console.log(`| | CPU, µs per request | PSS, MiB | CPU of ${base.name} | PSS of ${base.name} |\n|---|---|---|---|---|`)
for (const { name, cpu, pss } of hosts) {
  const cells = [
    shown(bootstrap(cpu), 0),
    shown(bootstrap(pss), 0),
    shown(pairedRatio(cpu, base.cpu), 2),
    shown(pairedRatio(pss, base.pss), 2),
  ]
  console.log(`| ${name} | ${cells.join(' | ')} |`)
}
if (nginx) console.log(`\nCPU of young sidecars ÷ nginx: ${shown(pairedRatio(hosts[1]!.cpu, hosts[2]!.cpu), 2)}`)
// Its exit handler stops the processes.
process.exit(0)
