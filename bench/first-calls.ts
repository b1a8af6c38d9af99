/**
 * What the first call to a name costs the agent and the caller's sidecar, with 10 and with 1,000 names in use, and what the idle caller costs afterwards.
 * Each name is a redirect to one service, so it has its own upstream and connection. `--build DIST` adds another build to the same rounds.
 */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import { Agent, createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join, resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { freePorts } from '../test/support/free-ports.ts'
import { call, cliPath, ClusterProcess } from '../test/support/processes.ts'
import { startTwoClusters, westName } from '../test/support/scenes/two-clusters.ts'
import { forEachOf } from './agent-under-test.ts'
import { cpuMicros, residentBytes } from './machine/process.ts'
import { bootstrap, pairedRatio, type Interval } from './path/statistics.ts'

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '9' },
    /** `local`; `client`: the callers have a client agent; `peer`: the service is in a peer. */
    way: { type: 'string', default: 'local' },
    /** Seconds without calls before each measurement of the idle caller. */
    idle: { type: 'string', default: '10,90' },
    build: { type: 'string', multiple: true, default: [] },
  },
})
const rounds = Number(values.rounds)
const callsInRound = 4
const manyNames = 1000
const floodSeconds = 3

const app = createServer((_, response) => response.end('ok'))
await once(app.listen(0, '127.0.0.1').unref(), 'listening')

async function startCaller(cluster: ClusterProcess, name: string, inUse: number) {
  const [port] = (await freePorts(1)) as [number]
  await cluster.api('PUT', '/v1/agent/service/register', { Name: name, Port: 9, Connect: { SidecarService: {} } })
  await cluster.proxy(name, 'sidecar', '--for', name, '--http-proxy', `127.0.0.1:${port}`)
  const agent = new Agent({ keepAlive: true })
  let [used, unknown] = [0, 0]
  const callName = async (service: string, expected: number) => {
    const { status, text } = await call(port, `http://${service}.virtual.consul/`, { agent })
    if (status !== expected) throw new Error(`${name} to ${service}: ${status} ${text}`)
  }
  const callNew = () => callName(`name-${used++}`, 200)
  for (let left = inUse; left > 0; left -= 50) await Promise.all(Array.from({ length: Math.min(left, 50) }, callNew))
  return { pid: cluster.pid(name), agent, callNew, callUnknown: () => callName(`unknown-${unknown++}`, 502) }
}

const http = { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } }

async function startLocalService(program: string) {
  const encrypt = randomBytes(32).toString('base64')
  const server = await ClusterProcess.startInsecure('dc1', { encrypt }, {}, program)
  await server.api('PUT', '/v1/config', http)
  const Port = (app.address() as AddressInfo).port
  await server.api('PUT', '/v1/agent/service/register', { Name: 'api', Port, Connect: { SidecarService: {} } })
  await server.proxy('api', 'sidecar', '--for', 'api')
  const joining = { encrypt, node_name: 'host', server: false, bind_addr: '127.0.0.2', retry_join: [`127.0.0.1:${server.ports.server}`] }
  const host = values.way === 'client' ? await ClusterProcess.startInsecure('dc1', joining, {}, program) : server
  return { server, host, Redirect: { Service: 'api' }, stop: () => Promise.all([host.stop(), server.stop()]) }
}

async function startPeerService(program: string) {
  const clusters = await startTwoClusters({ program })
  await clusters.allow('*', 'api')
  await clusters.east.api('PUT', '/v1/config', http)
  return { server: clusters.east, host: clusters.east, Redirect: { Service: 'api', Peer: westName }, stop: () => clusters.stop() }
}

async function startScene(name: string, program: string) {
  const { server, host, Redirect, stop } = await (values.way === 'peer' ? startPeerService : startLocalService)(program)
  await forEachOf(manyNames, i => server.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: `name-${i}`, Redirect }))
  const few = await startCaller(host, 'few', 10)
  const many = await startCaller(host, 'many', manyNames - (rounds + 1) * callsInRound)
  return { name, stop, agentPids: [...new Set([server, host])].map(each => each.agent.child.pid!), few, many }
}

type Scene = Awaited<ReturnType<typeof startScene>>
const scenes = [await startScene('this build', cliPath)]
for (const build of values.build) scenes.push(await startScene(build, join(resolve(build), 'bin', 'isthmus.js')))

const sum = (all: number[]) => all.reduce((a, b) => a + b)
const shown = ({ median, low, high }: Interval, digits = 1) => `${median.toFixed(digits)} (${low.toFixed(digits)}-${high.toFixed(digits)})`
const row = (title: string, cell: (scene: Scene, at: number) => string) => console.log(`| ${title} | ${scenes.map(cell).join(' | ')} |`)
row('', ({ name }) => name)
console.log(`|---${'|---'.repeat(scenes.length)}|`)

/** The CPU milliseconds of each process during `work`. */
async function cpuMs(pids: number[], work: () => Promise<unknown>): Promise<number[]> {
  const before = pids.map(cpuMicros)
  await work()
  return pids.map((pid, i) => (cpuMicros(pid) - before[i]!) / 1000)
}

async function measureFirstCalls(title: string, kind: 'callNew' | 'callUnknown'): Promise<void> {
  const costs = scenes.map(() => ({ few: [] as number[][], many: [] as number[][] }))
  for (let round = -1; round < rounds; round++) {
    for (const [at, scene] of scenes.entries()) {
      for (const size of round % 2 === 0 ? (['few', 'many'] as const) : (['many', 'few'] as const)) {
        const cost = await cpuMs([scene[size].pid, ...scene.agentPids], async () => {
          for (let i = 0; i < callsInRound; i++) await scene[size][kind]()
        })
        if (round >= 0) costs[at]![size].push(cost.map(ms => ms / callsInRound))
      }
    }
  }
  const sums = (at: number, size: 'few' | 'many') => costs[at]![size].map(sum)
  row(`${title}, 10 names: ms of agents and caller`, (_, at) => shown(bootstrap(sums(at, 'few'))))
  row(`${title}, 1,000 names`, (_, at) => shown(bootstrap(sums(at, 'many'))))
  row('the agents alone', (_, at) => shown(bootstrap(costs[at]!.many.map(each => sum(each.slice(1))))))
  row('1,000 names as a ratio to 10', (_, at) => shown(pairedRatio(sums(at, 'many'), sums(at, 'few')), 2))
}

async function measureIdle(seconds: number): Promise<void> {
  const pids = scenes.map(({ many }) => many.pid)
  const costs: number[][] = []
  for (let round = 0; round < 5; round++) costs.push(await cpuMs(pids, () => delay(2000)))
  row(`idle for ${seconds} s, 1,000 names: ms/s of the caller`, (_, at) => shown(bootstrap(costs.map(each => each[at]! / 2))))
  row('resident MiB', ({ many }) => (residentBytes(many.pid) / 2 ** 20).toFixed(0))
  row('descriptors', ({ many }) => String(readdirSync(`/proc/${many.pid}/fd`).length))
}

/** Eight clients call unknown names as fast as they are refused. The first seconds use up the burst of the rate limit, and do not count. */
async function measureFlood({ agentPids, many }: Scene): Promise<string> {
  const untilMs = performance.now() + 2 * floodSeconds * 1000
  let calls = 0
  const client = async () => {
    for (; performance.now() < untilMs; calls++) await many.callUnknown()
  }
  const clients = Promise.all(Array.from({ length: 8 }, client))
  await delay(floodSeconds * 1000)
  calls = 0
  const ms = sum(await cpuMs(agentPids, () => clients))
  return `${(ms / floodSeconds).toFixed(0)} for ${(calls / floodSeconds).toFixed(0)} names/s`
}

try {
  await measureFirstCalls('first call', 'callNew')
  await measureFirstCalls('unknown name', 'callUnknown')
  const floods: string[] = []
  for (const scene of scenes) floods.push(await measureFlood(scene))
  row('a stream of unknown names: ms/s of the agents', (_, at) => floods[at]!)
  for (const { few, many } of scenes) for (const { agent } of [few, many]) agent.destroy()
  const idleSinceMs = performance.now()
  for (const seconds of values.idle.split(',').filter(Boolean).map(Number)) {
    await delay(Math.max(0, idleSinceMs + seconds * 1000 - performance.now()))
    await measureIdle(seconds)
  }
} finally {
  await Promise.all(scenes.map(({ stop }) => stop()))
}
