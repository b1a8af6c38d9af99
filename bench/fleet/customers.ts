/**
 * A process with many customers. Each is an agent, a gateway and two sidecars of the build under test, set up as `isthmus up` would, with
 * its data in memory. It shares a TCP app with the vendor, and imports the vendor's HTTP app and its database.
 */
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect, type AddressInfo, type Socket } from 'node:net'
import { join } from 'node:path'
import type * as isthmus from '../../src/index.ts'
import { noAddress } from '../../src/lib/net/address.ts'
import { wanBindKey } from '../../src/mesh/catalog/single-host.ts'
import { rotatePath } from '../../src/wire/cluster/ca-api.ts'
import { call } from '../../test/support/processes.ts'
import { answers, flood, requests, type Order } from './orders.ts'

const { startAgent, startGateway, startSidecar, silentLogger } = (await import(join(process.argv[2]!, 'src/index.js'))) as typeof isthmus
const logger = silentLogger()
// The app neither reads nor answers a POST.
const app = createServer((request, response) => request.method === 'POST' || response.end('db')).listen(0, '127.0.0.1')
await once(app, 'listening')

function portsOf(number: number) {
  const first = 2000 + number * 7
  return { http: first, grpc_tls: first + 1, gateway: first + 2, db: first + 3, host: first + 4, api: first + 5, pg: first + 6 }
}

async function start(number: number, PeeringToken: string, hasDatabase: boolean): Promise<boolean> {
  const { http, grpc_tls, gateway, db, host, api, pg } = portsOf(number)
  const ports = { http, grpc_tls, dns: -1, grpc: -1, server: -1 }
  await startAgent({ dev: true, flags: { datacenter: `c${number}`, bind_addr: '127.0.0.1', ports }, env: {} }, { logger })
  const write = async (path: string, body: object, method = 'PUT') => {
    const { status, text } = await call(http, path, { method, body })
    if (status !== 200) throw new Error(`${path}: ${text}`)
  }
  const run = async (Name: string, Port: number, more: object, begin: typeof startSidecar | typeof startGateway) => {
    await write('/v1/agent/service/register', { Name, Port, Address: '127.0.0.1', Kind: 'connect-proxy', ...more })
    await begin({ proxyId: Name, agent: { url: `http://127.0.0.1:${http}` }, logger })
  }
  const { port: Port } = app.address() as AddressInfo
  const upstream = (DestinationName: string, LocalBindPort: number) => ({ DestinationName, DestinationPeer: 'vendor', LocalBindPort })
  // Without this limit, a customer's own circuit breaker would end its flood.
  const Upstreams = [
    upstream('api', api),
    ...(hasDatabase ? [{ ...upstream('pg', pg), Config: { limits: { max_connections: 10_000 } } }] : []),
  ]
  await write('/v1/agent/service/register', { Name: 'db', Port })
  const dialsOut = { TaggedAddresses: { wan: { Address: noAddress, Port: gateway } }, Proxy: { Config: { [wanBindKey]: '127.0.0.1' } } }
  await run('gateway', gateway, { Kind: 'mesh-gateway', ...dialsOut }, startGateway)
  await run('db-proxy', db, { Proxy: { DestinationServiceName: 'db', LocalServicePort: Port } }, startSidecar)
  await run('host-proxy', host, { Proxy: { DestinationServiceName: 'host', Upstreams } }, startSidecar)
  // This process can stall for longer than the connect timeout.
  const establish = () => write('/v1/peering/establish', { PeerName: 'vendor', PeeringToken }, 'POST')
  await establish().catch(establish).catch(establish)
  await write('/v1/isthmus/shares', { Services: ['db'], Callers: ['host@vendor'] })
  return true
}

const pools = new Map<number, Socket[]>()
let flooding: Socket[] = []

function echoes(socket: Socket): Promise<boolean> {
  return new Promise(resolve => {
    const done = (isOk: boolean) => {
      socket.off('data', onData).off('close', onClose)
      clearTimeout(timer)
      resolve(isOk)
    }
    const [onData, onClose, timer] = [() => done(true), () => done(false), setTimeout(() => done(false), 60_000)]
    if (socket.destroyed) return done(false)
    socket.on('data', onData).on('close', onClose).write(requests.echo)
  })
}

async function perform(order: Order): Promise<boolean> {
  const { number } = order
  const { http, api, pg } = portsOf(number)
  switch (order.kind) {
    case 'start':
      return start(number, order.token, order.hasDatabase)
    case 'call':
      return answers(api)
    case 'pool': {
      const pool: Socket[] = []
      pools.get(number)?.forEach(each => each.destroy())
      pools.set(number, pool)
      while (pool.length < order.count) {
        pool.push(connect(pg, '127.0.0.1').on('error', () => {}))
        if (!(await echoes(pool.at(-1)!))) return false
      }
      return true
    }
    case 'query':
      return (await Promise.all(pools.get(number)!.slice(0, order.count).map(echoes))).every(Boolean)
    case 'flood':
      for (const each of flooding) each.resetAndDestroy()
      // The trouble ends only when the app drops the uploads that it has never read.
      if (order.count === 0) app.closeAllConnections()
      flooding = await flood(pg, order.count, requests[order.request], order.request === 'upload')
      return true
    case 'rotate':
      return (await call(http, rotatePath, { method: 'POST', body: {} })).status === 200
    case 'trusts':
      return (await call(http, '/v1/peering/vendor')).text.includes(JSON.stringify(order.rootPem.trim()).slice(1, -1))
  }
}

process.on('disconnect', () => process.exit())
process.on('message', (order: Order) => void perform(order).then(isOk => process.send!({ id: order.id, isOk })))
process.send!({ id: 0 })
