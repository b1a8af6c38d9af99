/**
 * Cuts each server in turn off from etcd, while other hosts still reach it, and finds out what it answers and what the agents of other hosts do. It runs in a
 * network of its own and prints what it found as JSON.
 */
import { fileURLToPath } from 'node:url'
import { call, ClusterProcess, until } from '../support/processes.ts'
import { isTimed } from '../support/speed.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { ask, startIsthmus, stopCluster, type Cluster } from './clusters.ts'
import type { HostedProcess } from './hosts.ts'
import { inOwnNetwork, Network, type NetworkHost } from './network.ts'

const self = fileURLToPath(import.meta.url)

export interface CutOff {
  /** The status and text of a default read, and how long that took. */
  usual: { status: number; text: string; seconds: number }
  /** What a read with `?stale` finds, and what it says of a leader. */
  stale: { text: string; knownLeader: string }
  write: { status: number; text: string }
  /** The longest time in which an agent of another host passed on no write. */
  agentsSeconds: number
  /** Until a default read succeeds again, after the network is back. */
  backSeconds: number
}

/** One for each server. */
export async function cutOffServers(): Promise<CutOff[]> {
  let said = ''
  const code = await inOwnNetwork(self, [], text => (said += text))
  if (code !== 0) throw new Error(`it ended with ${code}`)
  return JSON.parse(said) as CutOff[]
}

const pause = (ms: number) => new Promise(resolve => setTimeout(resolve, ms))
const secondsSince = (beganMs: number) => Number(((performance.now() - beganMs) / 1000).toFixed(1))

/** Writes through each agent; returns a function that stops, and tells the longest time without a write. */
function writeThrough(agents: ClusterProcess[]): () => Promise<number> {
  const over = new AbortController()
  const runs = agents.map(async ({ ports }, agent) => {
    let [last, longest] = [performance.now(), 0]
    const requests: Promise<void>[] = []
    // A request that hangs does not hold up the next.
    while (!over.signal.aborted) {
      const answer = call(ports.http, `/v1/kv/through/${agent}`, { method: 'PUT', body: String(last), timeoutMs: 30_000 })
      const record = (text: string) => {
        if (text.trim() !== 'true') return
        longest = Math.max(longest, performance.now() - last)
        last = performance.now()
      }
      requests.push(answer.then(({ text }) => record(text)).catch(() => {}))
      // Only the latency target needs a fine resolution.
      await pause(isTimed ? 100 : 500)
    }
    longest = Math.max(longest, performance.now() - last)
    await Promise.all(requests)
    return longest
  })
  return async () => {
    over.abort()
    return Number((Math.max(...(await Promise.all(runs))) / 1000).toFixed(1))
  }
}

async function cutOff(cluster: Cluster, server: HostedProcess, agents: ClusterProcess[]): Promise<CutOff> {
  const other = cluster.servers.find(each => each !== server)!
  await ask(cluster, other, '/v1/kv/cut', { method: 'PUT', body: 'before' })
  await until('the server knows the key', async () => (await ask(cluster, server, '/v1/kv/cut?raw')).text === 'before')
  const host = server.host as NetworkHost
  const stop = writeThrough(agents)
  await pause(1000)
  host.cutFrom(cluster.etcd.map(member => member.host))
  const beganMs = performance.now()
  const [usual, write] = await Promise.all([
    ask(cluster, server, '/v1/kv/cut?raw').then(({ status, text }) => ({ status, text, seconds: secondsSince(beganMs) })),
    ask(cluster, server, '/v1/kv/other', { method: 'PUT', body: 'lost' }),
  ])
  const stale = await ask(cluster, server, '/v1/kv/cut?raw&stale')
  await pause(beganMs + 15_000 - performance.now())
  for (const agent of agents) await until('an agent writes through another server', () => agent.api('PUT', '/v1/kv/moved', 'x'))
  const agentsSeconds = await stop()
  host.mend()
  const mendedMs = performance.now()
  await until('a default read succeeds', async () => (await ask(cluster, server, '/v1/kv/cut?raw')).text === 'before')
  return {
    usual,
    stale: { text: stale.text, knownLeader: String(stale.headers['x-consul-knownleader']) },
    write: { status: write.status, text: write.text },
    agentsSeconds,
    backSeconds: secondsSince(mendedMs),
  }
}

async function main(): Promise<void> {
  const directory = temporaryDirectory('cut-off')
  const network = new Network()
  const hosts = [await network.host(), await network.host(), await network.host()]
  const etcdHosts = [await network.host(), await network.host(), await network.host()]
  const cluster = await startIsthmus({ hosts, etcdHosts, directory })
  const { encrypt, nodePort } = cluster
  const retry_join = hosts.map(({ address }) => `${address}:${nodePort}`)
  const agents = await Promise.all(
    [1, 2, 3].map(i =>
      ClusterProcess.startInsecure('dc1', { server: false, node_name: `host-${i}`, bind_addr: network.own[0], encrypt, retry_join }),
    ),
  )
  const found: CutOff[] = []
  for (const server of cluster.servers) found.push(await cutOff(cluster, server, agents))
  await Promise.all(agents.map(agent => agent.stop()))
  await stopCluster(cluster)
  process.stdout.write(JSON.stringify(found))
}

if (process.argv[1] === self) {
  await main()
  process.exit(0)
}
