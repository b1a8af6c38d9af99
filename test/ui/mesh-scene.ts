// Two clusters with running programs, and without any peering or config entry: east has web and an api, west an api and a gateway. The agents are the bundled
// program; proxies and apps run in the test.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { silentLogger, startGateway, startSidecar } from '../../src/index.ts'
import { keepsSubsetsMeta } from '../../src/mesh/routing/offered-subsets.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess } from '../support/processes.ts'
import { registerWeb } from '../support/scenes/two-clusters.ts'
import { uiSettings } from './browser.ts'

export async function startMeshScene(teardown: (end: () => unknown) => void) {
  const [east, west] = await Promise.all([
    ClusterProcess.startInsecure('east', uiSettings),
    ClusterProcess.startInsecure('west', uiSettings),
  ])
  teardown(() => Promise.all([east.stop(), west.stop()]))
  /** How long the apps take, and the cluster whose app answers 503. */
  const faults = { delayMs: 0, failing: '' }
  const [toWest, toApi, gatewayPort] = (await freePorts(3)) as [number, number, number]
  for (const cluster of [east, west]) {
    const app = createServer((_, response) => {
      response.statusCode = faults.failing === cluster.datacenter ? 503 : 200
      setTimeout(() => response.end(cluster.datacenter), faults.delayMs)
    }).listen(0, '127.0.0.1')
    teardown(() => app.close().closeAllConnections())
    await once(app, 'listening')
    await cluster.api('PUT', '/v1/agent/service/register', {
      Name: 'api',
      Port: (app.address() as AddressInfo).port,
      Connect: { SidecarService: {} },
    })
  }
  await registerWeb(east, [
    { DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: toWest },
    { DestinationName: 'api', LocalBindPort: toApi },
  ])
  const Check = { TCP: `127.0.0.1:${gatewayPort}`, Interval: '1s' }
  await west.api('PUT', '/v1/agent/service/register', {
    Kind: 'mesh-gateway',
    Name: 'mesh-gateway',
    Address: '127.0.0.1',
    Port: gatewayPort,
    Meta: { [keepsSubsetsMeta]: 'true' },
    Check,
  })
  const of = ({ ports }: ClusterProcess, proxyId: string) => ({
    agent: { url: `http://127.0.0.1:${ports.http}` },
    proxyId,
    logger: silentLogger(),
  })
  const proxies = await Promise.all([
    startGateway(of(west, 'mesh-gateway')),
    startSidecar(of(west, 'api-sidecar-proxy')),
    startSidecar(of(east, 'api-sidecar-proxy')),
    startSidecar(of(east, 'web-sidecar-proxy')),
  ])
  teardown(() => Promise.all(proxies.map(each => each.close())))
  const keepCalling = (port: number) => {
    const timer = setInterval(() => void call(port, '/', { timeoutMs: 5000 }).catch(() => undefined), 200)
    teardown(() => clearInterval(timer))
  }
  return { east, west, toWest, toApi, faults, gateway: proxies[0], keepCalling }
}
