/**
 * `npm run bench -- hosts-failover`: what happens to the agents of many hosts when their server ends and others live: the time until all are connected
 * elsewhere, the CPU of the other servers, and the nodes that are declared lost. The servers share a real etcd.
 */
import { fork } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { startEtcd } from '../../test/support/etcd.ts'
import { freePorts } from '../../test/support/free-ports.ts'
import { call, cliPath, start, until } from '../../test/support/processes.ts'
import { cpuMicros } from '../machine/process.ts'
import { endsWithUs, scratchDirectory } from '../machine/scratch.ts'
import type { Order, Report } from './light-agents.ts'

const usage = `npm run bench -- hosts-failover [--agents 1000] [--services 5] [--servers 3] [--end SIGKILL]

--end is the signal that a server gets: SIGKILL ends it, SIGSTOP leaves its connections open, like a host that vanishes`

/** Agents ask their server once a minute which others there are. */
const greetingMs = 70_000

const { values } = parseArgs({
  options: {
    agents: { type: 'string', default: '1000' },
    services: { type: 'string', default: '5' },
    servers: { type: 'string', default: '3' },
    end: { type: 'string', default: 'SIGKILL' },
    help: { type: 'boolean', short: 'h', default: false },
  },
})
if (values.help) {
  console.log(usage)
  process.exit(0)
}
const [agents, services, count] = [values.agents, values.services, values.servers].map(Number) as [number, number, number]
const directory = scratchDirectory()
const encryptKey = randomBytes(32).toString('base64')
const etcd = await startEtcd()
process.once('exit', () => etcd.members.forEach(({ child }) => child.kill('SIGKILL')))

async function startServer(i: number) {
  const [http, dns, grpc, port] = (await freePorts(4)) as [number, number, number, number]
  const store = `store { etcd { endpoints = ["${etcd.endpoints[0]}"] } }`
  const ports = `ports { http = ${http} dns = ${dns} grpc_tls = ${grpc} server = ${port} }`
  const config = `secure = false node_name = "server-${i}" bind_addr = "127.0.0.1" data_dir = "${join(directory, String(i))}" encrypt = "${encryptKey}" ${store} ${ports}`
  const running = endsWithUs(start(process.execPath, [cliPath, 'agent', '-hcl', config]))
  await until(`server ${i} is up`, async () => (await call(http, '/v1/status/leader')).status === 200)
  return { http, port, pid: running.child.pid!, running }
}

const gone = await startServer(0)

const child = fork(join(dirname(fileURLToPath(import.meta.url)), 'light-agents.js'))
process.once('exit', () => child.kill())
const reports: Report[] = []
child.on('message', (report: Report) => reports.push(report))
const newest = <K extends string>(key: K) => reports.findLast((each): each is Extract<Report, Record<K, unknown>> => key in each)
child.send({ start: { agents, services, port: gone.port, encryptKey } } satisfies Order)
const { joinedMs } = await until('all have joined', async () => newest('joinedMs'), 1_800_000)
console.log(`${agents} agents joined in ${(joinedMs / 1000).toFixed(1)} s`)

// All agents are at the first server, and are told of the others.
const others: (typeof gone)[] = []
for (let i = 1; i < count; i += 1) others.push(await startServer(i))
const servers = [gone, ...others]
const at = (port: number) => newest('up')?.byPort[port] ?? 0
const shares = () => servers.map(({ port }) => at(port)).join(', ')
const share = agents / count
await until(
  'the agents are spread over the servers',
  async () => Math.max(...servers.map(({ port }) => at(port))) < share * 1.3,
  10 * greetingMs,
)
console.log(`agents at each server: ${shares()}`)

async function cpuOf(ms: number): Promise<string> {
  const before = others.map(({ pid }) => cpuMicros(pid))
  await new Promise(resolve => setTimeout(resolve, ms))
  return others.map(({ pid }, i) => `${((cpuMicros(pid) - before[i]!) / ms / 10).toFixed(0)} %`).join(', ')
}
async function revision(): Promise<number> {
  const answer = await call(others[0]!.http, '/v1/agent/self')
  return Number((answer.json as { Stats: { raft: { applied_index: string } } }).Stats.raft.applied_index)
}
async function lostNodes(): Promise<number> {
  const found = (await call(others[0]!.http, '/v1/health/state/critical')).json as { CheckID: string; Node: string }[]
  return found.filter(each => each.CheckID === 'serfHealth' && !each.Node.startsWith('server-')).length
}

console.log(`CPU of the other servers before: ${await cpuOf(10_000)}`)
const before = await revision()
const moved = at(gone.port)
const endedMs = performance.now()
gone.running.child.kill(values.end as NodeJS.Signals)
await until('all are connected elsewhere', async () => newest('up')?.up === agents && at(gone.port) === 0, 120_000)
console.log(`${moved} agents were connected elsewhere after ${((performance.now() - endedMs) / 1000).toFixed(1)} s: ${shares()}`)
let mostLost = 0
for (let seconds = 0; seconds < 60; seconds += 5) {
  const cpu = await cpuOf(5000)
  mostLost = Math.max(mostLost, await lostNodes())
  console.log(`CPU ${((performance.now() - endedMs) / 1000).toFixed(0)} s after: ${cpu}`)
}
console.log(`nodes that were declared lost: ${mostLost}; revisions since: ${(await revision()) - before}`)
if (values.end === 'SIGSTOP') gone.running.child.kill('SIGKILL')
process.exit(0)
