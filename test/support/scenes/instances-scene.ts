// Two peered clusters of real processes: west has three instances of `api` with a hash policy, and `web` in east calls them.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Test } from 'tap'
import { freePorts } from '../free-ports.ts'
import { call, cliPath, ClusterProcess, start, until } from '../processes.ts'
import { registerWeb } from './two-clusters.ts'

export const instances = ['api-0', 'api-1', 'api-2']
const users = Array.from({ length: 30 }, (_, i) => `user-${i}`)

/** The program of each part, if it is not this build's. An agent's program is also the default for its proxies. */
export type Programs = Partial<Record<'east' | 'west' | 'web' | 'gateway' | 'sidecars', string>>

export async function startInstancesScene(t: Test, programs: Programs = {}) {
  const [east, west] = await Promise.all([
    ClusterProcess.startInsecure('east', {}, {}, programs.east),
    ClusterProcess.startInsecure('west', {}, {}, programs.west),
  ])
  t.teardown(() => Promise.all([east.stop(), west.stop()]))
  const [api, alias, own, gatewayPort] = (await freePorts(4)) as [number, number, number, number]
  const write = (cluster: ClusterProcess, Kind: string, Name: string, fields: object) =>
    cluster.api('PUT', '/v1/config', { Kind, Name, ...fields })
  const run = (cluster: ClusterProcess, program: string | undefined, name: string, ...args: string[]) => {
    const main = program ?? programs[cluster === east ? 'east' : 'west'] ?? cliPath
    const env = { ISTHMUS_HTTP_ADDR: `127.0.0.1:${cluster.ports.http}` }
    cluster.proxies.set(name, start(process.execPath, [main, ...args, '--drain-time', '0'], env))
  }
  /** The status with which each instance responds, if it is not 200. */
  const statuses: Record<string, number> = {}
  /** The instance of each request for /crash, which an app answers by closing the connection. */
  const crashes: string[] = []
  const addInstance = async (cluster: ClusterProcess, ID: string, program?: string) => {
    const app = createServer(({ url, socket }, response) => {
      if (url === '/hold') response.write('begun')
      else if (url !== '/crash') response.writeHead(statuses[ID] ?? 200).end(ID)
      else {
        crashes.push(ID)
        socket.destroy()
      }
    })
    await once(app.listen(0, '127.0.0.1'), 'listening')
    t.teardown(() => app.close().closeAllConnections())
    const { port: Port } = app.address() as AddressInfo
    await cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', ID, Port, Connect: { SidecarService: {} } })
    run(cluster, program, ID, 'sidecar', '--for', ID)
  }

  // West dials, so that it can later be put behind NAT.
  const { json: token } = await east.api('POST', '/v1/peering/token', { PeerName: 'west' })
  await west.api('POST', '/v1/peering/establish', { PeerName: 'east', ...(token as object) })
  for (const cluster of [east, west]) await write(cluster, 'proxy-defaults', 'global', { Config: { protocol: 'http' } })
  const LoadBalancer = { Policy: 'ring_hash', HashPolicies: [{ Field: 'header', FieldValue: 'x-user' }] }
  await write(west, 'service-resolver', 'api', { LoadBalancer })
  for (const id of instances) await addInstance(west, id, programs.sidecars)
  const share = (Services: string[], terms = {}) => west.api('PUT', '/v1/isthmus/shares', { Services, Callers: ['web@east'], ...terms })
  await share(['api'])
  await registerWeb(east, [
    { DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: api },
    { DestinationName: 'alias', DestinationPeer: 'west', LocalBindPort: alias },
    { DestinationName: 'api', LocalBindPort: own },
  ])
  const startGateway = (...flags: string[]) =>
    run(west, programs.gateway, 'gateway', 'gateway', '--address', `127.0.0.1:${gatewayPort}`, ...flags)
  startGateway()
  run(east, programs.web, 'web', 'sidecar', '--for', 'web')

  /** Returns the instance that serves each user, or the status. */
  const served = (port = api, path = '/') =>
    Promise.all(
      users.map(user =>
        call(port, path, { headers: { 'x-user': user } }).then(({ status, text }) => (status === 200 ? text : String(status))),
      ),
    )
  const hasAll = (found: string[]) => [...new Set(found)].sort().join() === instances.join()
  /** Waits until all instances serve, and each user stays with one. Only keys can achieve that. Returns the instance of each user. */
  const sticky = (port = api, path = '/') =>
    until('each user stays with one instance', async () => {
      const [first, ...later] = [await served(port, path), await served(port, path), await served(port, path)]
      return hasAll(first) && later.every(each => each.join() === first.join()) && first
    })
  const spread = () => until('all instances serve', async () => hasAll(await served()))
  return { east, west, ports: { api, alias, own }, statuses, crashes, write, share, addInstance, startGateway, served, sticky, spread }
}
