/**
 * Memory at rest. V8 and Go both return what a start has left over only later, V8 at most 100 s after its last full collection. So that this is waited for only once,
 * the rounds are processes that run side by side: the three servers, and as many client agents, sidecars and gateways as there are rounds.
 */
import type { Running } from '../../test/support/processes.ts'
import { residentBytes } from '../machine/process.ts'
import type { Figure } from './answers.ts'
import type { ProductionCluster } from './cluster.ts'
import { prepareProxies, startProxy } from './starts.ts'

export const restMs = 120_000

/** Starts the processes. The function that it returns reads their memory, a list for each round, and ends the proxies. */
export async function prepareRest(cluster: ProductionCluster, directory: string, rounds: number): Promise<() => Promise<Figure[][]>> {
  const proxies: { role: string; running: Running }[][] = []
  for (let round = 0; round < rounds; round++) await cluster.addClient()
  for (let round = 0; round < rounds; round++) {
    proxies.push([])
    for (const proxy of await prepareProxies(cluster, directory, round))
      proxies[round]!.push({ role: proxy.role, running: await startProxy(proxy) })
  }
  const memory = (role: string, pid: number | undefined): Figure[] =>
    pid === undefined ? [] : [{ what: `${role}: memory at rest`, unit: 'MiB', value: residentBytes(pid) / 2 ** 20 }]
  return async () => {
    const { servers, etcd } = cluster.servers
    const figures = proxies.map((ofRound, i) => [
      ...memory('server', servers[i]?.pid),
      ...memory('member of etcd', etcd[i]?.pid),
      ...memory('client agent', cluster.clients[i]?.pid),
      ...ofRound.flatMap(({ role, running }) => memory(role, running.child.pid)),
    ])
    await Promise.all(proxies.flat().map(({ running }) => running.stop('SIGKILL')))
    return figures
  }
}
