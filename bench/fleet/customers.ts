/**
 * A process with many customers. Each is an agent, a gateway and two sidecars of the build under test, set up as `isthmus up` would, with
 * its data in memory. It shares a TCP app with the vendor, and imports the vendor's HTTP app.
 */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import type * as isthmus from '../../src/index.ts'
import { noAddress } from '../../src/lib/net/address.ts'
import { wanBindKey } from '../../src/mesh/catalog/single-host.ts'
import { call } from '../../test/support/processes.ts'
import { answers, type Order } from './orders.ts'

const { startAgent, startGateway, startSidecar, silentLogger } = (await import(join(process.argv[2]!, 'src/index.js'))) as typeof isthmus
const logger = silentLogger()
const app = createServer((_, response) => response.end('db')).listen(0, '127.0.0.1')
await once(app, 'listening')

function portsOf(number: number) {
  const first = 2000 + number * 6
  return { http: first, grpc_tls: first + 1, gateway: first + 2, db: first + 3, host: first + 4, api: first + 5 }
}

async function start(number: number, PeeringToken: string): Promise<void> {
  const { http, grpc_tls, gateway, db, host, api } = portsOf(number)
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
  const Upstreams = [{ DestinationName: 'api', DestinationPeer: 'vendor', LocalBindPort: api }]
  await write('/v1/agent/service/register', { Name: 'db', Port })
  const dialsOut = { TaggedAddresses: { wan: { Address: noAddress, Port: gateway } }, Proxy: { Config: { [wanBindKey]: '127.0.0.1' } } }
  await run('gateway', gateway, { Kind: 'mesh-gateway', ...dialsOut }, startGateway)
  await run('db-proxy', db, { Proxy: { DestinationServiceName: 'db', LocalServicePort: Port } }, startSidecar)
  await run('host-proxy', host, { Proxy: { DestinationServiceName: 'host', Upstreams } }, startSidecar)
  // This process can stall for longer than the connect timeout.
  const establish = () => write('/v1/peering/establish', { PeerName: 'vendor', PeeringToken }, 'POST')
  await establish().catch(establish).catch(establish)
  await write('/v1/isthmus/shares', { Services: ['db'], Callers: ['host@vendor'] })
}

process.on('disconnect', () => process.exit())
process.on('message', ({ id, number, token }: Order) => {
  const work = token ? start(number, token).then(() => true) : answers(portsOf(number).api)
  void work.then(isOk => process.send!({ id, isOk }))
})
process.send!({ id: 0 })
