/**
 * `npm run bench:hosts`: what a server needs for the agents of many other hosts: memory, CPU while nothing changes, the time until all are back after a
 * restart, and how fast a change of health on one host reaches a proxy on another.
 */
import { fork, type ChildProcess } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { freePorts } from '../../test/support/free-ports.ts'
import { call, cliPath, start, until, type Running } from '../../test/support/processes.ts'
import { cpuMicros, residentBytes } from '../machine/process.ts'
import { endsWithUs, scratchDirectory } from '../machine/scratch.ts'
import type { Order, Report } from './light-agents.ts'

const usage = `npm run bench:hosts -- [--agents 1000] [--services 5] [--changes 100] [--idle 20]

--services is the number of services on each host, --changes of changes of health that are timed, --idle the seconds in which CPU is measured`

interface Server {
  running: Running
  pid: number
}

const { values } = parseArgs({
  options: {
    agents: { type: 'string', default: '1000' },
    services: { type: 'string', default: '5' },
    changes: { type: 'string', default: '100' },
    idle: { type: 'string', default: '20' },
    help: { type: 'boolean', short: 'h', default: false },
  },
})
if (values.help) {
  console.log(usage)
  process.exit(0)
}
const [agents, services, changes, idle] = [values.agents, values.services, values.changes, values.idle].map(Number) as [
  number,
  number,
  number,
  number,
]
const directory = scratchDirectory()
const [http, dns, grpc, port] = (await freePorts(4)) as [number, number, number, number]
const encryptKey = randomBytes(32).toString('base64')

async function startServer(): Promise<Server> {
  const config = `secure = false node_name = "server" bind_addr = "127.0.0.1" data_dir = "${directory}" encrypt = "${encryptKey}" ports { http = ${http} dns = ${dns} grpc_tls = ${grpc} server = ${port} }`
  const running = endsWithUs(start(process.execPath, [cliPath, 'agent', '-hcl', config]))
  await until('the server is up', async () => (await call(http, '/v1/status/leader')).status === 200)
  return { running, pid: running.child.pid! }
}

/** Nodes that count as lost. */
async function lostNodes(): Promise<number> {
  const found = (await call(http, '/v1/health/state/critical')).json as { CheckID: string }[]
  return found.filter(each => each.CheckID === 'serfHealth').length
}

let server = await startServer()
await new Promise(resolve => setTimeout(resolve, 3000))
const emptyBytes = residentBytes(server.pid)
const child: ChildProcess = fork(join(dirname(fileURLToPath(import.meta.url)), 'light-agents.js'))
process.once('exit', () => child.kill())
const reports: Report[] = []
child.on('message', (report: Report) => reports.push(report))
const newest = <K extends string>(key: K) => reports.findLast((each): each is Extract<Report, Record<K, unknown>> => key in each)
const send = (order: Order) => child.send(order)

send({ start: { agents, services, port, encryptKey } })
const { joinedMs } = await until('all have joined', async () => newest('joinedMs'), 600_000)
console.log(`${agents} agents with ${services} services each joined in ${(joinedMs / 1000).toFixed(1)} s`)
await new Promise(resolve => setTimeout(resolve, 10_000))
const perAgent = (residentBytes(server.pid) - emptyBytes) / agents / 1024
console.log(`memory of the server: ${perAgent.toFixed(0)} KiB for each, above ${(emptyBytes / 2 ** 20).toFixed(0)} MiB`)

const before = cpuMicros(server.pid)
await new Promise(resolve => setTimeout(resolve, idle * 1000))
console.log(`CPU while nothing changes: ${((cpuMicros(server.pid) - before) / idle / 10_000).toFixed(1)} % of a core`)

send({ changes })
const { changesMs } = await until('the changes have arrived', async () => newest('changesMs'), 600_000)
const sorted = changesMs.toSorted((a, b) => a - b)
const at = (share: number) => sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))]!.toFixed(1)
console.log(`a change of health reaches a proxy on another host in ${at(0.5)} ms (p50), ${at(0.99)} ms (p99)`)

await server.running.stop()
await until('the agents have noticed', async () => newest('up')?.up === 0)
const beganMs = performance.now()
server = await startServer()
const startedMs = performance.now()
const startedMicros = cpuMicros(server.pid)
let mostLost = 0
await until(
  'all are back',
  async () => {
    mostLost = Math.max(mostLost, await lostNodes())
    return newest('up')?.up === agents
  },
  300_000,
)
const backMs = performance.now()
const returnMs = (cpuMicros(server.pid) - startedMicros) / agents / 1000
console.log(
  `after a restart (${((startedMs - beganMs) / 1000).toFixed(1)} s) all are back ${((backMs - startedMs) / 1000).toFixed(1)} s later, for ${returnMs.toFixed(1)} ms of CPU each`,
)
for (let i = 0; i < 40; i += 1) {
  mostLost = Math.max(mostLost, await lostNodes())
  await new Promise(resolve => setTimeout(resolve, 1000))
}
console.log(`nodes that were declared lost meanwhile: ${mostLost}`)
process.exit(0)
