// An embedding program that starts and stops an agent, a sidecar and a gateway again and again keeps nothing of those that were closed.
import { createServer, type AddressInfo } from 'node:net'
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { queryObjects } from 'node:v8'
import t from 'tap'
import { silentLogger, startAgent, startGateway, startSidecar } from '../src/index.ts'
import { Counter, Gauge, Registry } from '../src/lib/metrics.ts'
import { freePorts } from './support/free-ports.ts'
import { until } from './support/until.ts'

const logger = silentLogger()

async function startAndStop(appPort: number): Promise<void> {
  const flags = { node_name: 'alpha', ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 } }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger })
  const register = (body: object) => fetch(`${agent.httpUrl}/v1/agent/service/register`, { method: 'PUT', body: JSON.stringify(body) })
  const [sidecarPort, gatewayPort] = await freePorts(2)
  await register({ Name: 'api', Port: appPort, Connect: { SidecarService: { Port: sidecarPort } } })
  await register({ Kind: 'mesh-gateway', Name: 'mesh-gateway', Address: '127.0.0.1', Port: gatewayPort })
  const options = { agent: { url: agent.httpUrl }, logger }
  const proxies = [
    await startSidecar({ ...options, proxyId: 'api-sidecar-proxy' }),
    await startGateway({ ...options, proxyId: 'mesh-gateway' }),
  ]
  await Promise.all(proxies.map(each => each.ready()))
  await Promise.all(proxies.map(each => each.close()))
  await agent.close()
}

/** What is still reachable, and the timers that run. */
function held(): Record<string, number> {
  const { constructor: histogram } = Object.getPrototypeOf(monitorEventLoopDelay()) as { constructor: new () => object }
  return {
    registries: queryObjects(Registry) as unknown as number,
    gauges: queryObjects(Gauge) as unknown as number,
    counters: queryObjects(Counter) as unknown as number,
    histograms: queryObjects(histogram) as unknown as number,
    timers: process.getActiveResourcesInfo().filter(each => each === 'Timeout').length,
  }
}

t.setTimeout(600_000)

const starts = process.env['ISTHMUS_DEEP'] === '1' ? 10 : 3

t.test(`${starts} starts and stops leave as much as one`, { timeout: 600_000 }, async t => {
  // An app, so that ready() need not wait for one.
  const app = createServer(socket => socket.destroy())
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  t.teardown(() => app.close())
  const { port } = app.address() as AddressInfo
  await startAndStop(port)
  await startAndStop(port)
  const before = held()
  const grown = () => Object.entries(held()).filter(([what, count]) => count > before[what]!)
  for (let i = 0; i < starts; i += 1) await startAndStop(port)
  // What was closed may be held until its last timer has run.
  const isReleased = async () => {
    const left = grown()
    if (left.length > 0) throw new Error(JSON.stringify(left))
    return true
  }
  // Each count runs full garbage collections.
  await t.resolves(until('nothing more is held', isReleased, undefined, 10_000))
})
