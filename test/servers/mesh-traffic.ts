/** Two hosts that joined a cluster of servers: a sidecar on one sends requests to a sidecar on the other. */
import { Agent } from 'node:http'
import type { AddressInfo } from 'node:net'
import { freePorts } from '../support/free-ports.ts'
import { startApp } from '../support/scenes/one-cluster.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'
import type { Cluster } from './clusters.ts'
import { repeat } from './load.ts'

export interface Requests {
  sent: number
  /** Without the right answer within 10 s. */
  failed: string[]
  slowestMs: number
}

const pace = { clients: 32, perSecond: 500 }
const timeoutMs = 10_000

/** `addresses` are those of the two hosts, both of this process. Returns a function that stops the requests and tells of them. */
export async function startMeshTraffic(
  { servers, nodePort, encrypt }: Cluster,
  addresses: [string, string],
): Promise<() => Promise<Requests>> {
  const app = await startApp()
  const [upstreamPort] = (await freePorts(1)) as [number]
  const join = (node: string, address: string) =>
    ClusterProcess.startInsecure('dc1', {
      server: false,
      node_name: node,
      bind_addr: address,
      encrypt,
      retry_join: servers.map(({ host }) => `${host.address}:${nodePort}`),
    })
  const [caller, callee] = await Promise.all([join('caller', addresses[0]), join('callee', addresses[1])])
  await callee.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const { port } = app.address() as AddressInfo
  await callee.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: port, Connect: { SidecarService: {} } })
  const Upstreams = [{ DestinationName: 'api', LocalBindPort: upstreamPort }]
  await caller.api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  await Promise.all([callee.proxy('api', 'sidecar', '--for', 'api'), caller.proxy('web', 'sidecar', '--for', 'web')])
  await until('a request crosses', async () => (await call(upstreamPort, '/')).status === 200)
  const requests: Requests = { sent: 0, failed: [], slowestMs: 0 }
  const beganMs = performance.now()
  const stop = repeat(pace, Math.random, () => {
    const agent = new Agent({ keepAlive: true, maxSockets: 1 })
    return {
      async step() {
        const number = (requests.sent += 1)
        // Half of them must not be repeated by a proxy that cannot know whether the app has seen them.
        const [method, body] = number % 2 === 0 ? ['GET', ''] : ['POST', `body of ${number}`]
        const sentMs = performance.now()
        const problem = await call(upstreamPort, `/${number}`, { method, ...(body !== '' && { body }), agent, timeoutMs }).then(
          ({ status, text }) => (status === 200 && text === `api heard ${body}` ? '' : `${status} ${text}`),
          (error: Error) => error.message,
        )
        requests.slowestMs = Math.max(requests.slowestMs, Math.round(performance.now() - sentMs))
        if (problem !== '') requests.failed.push(`${method} after ${((sentMs - beganMs) / 1000).toFixed(1)} s: ${problem}`)
      },
      end: () => Promise.resolve(agent.destroy()),
    }
  })
  return async () => {
    await stop()
    await Promise.all([caller.stop(), callee.stop()])
    app.closeAllConnections()
    await new Promise(resolve => app.close(resolve))
    return requests
  }
}
