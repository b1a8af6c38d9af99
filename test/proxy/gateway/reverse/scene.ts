// The scene of proxy-scene.ts, in which east cannot dial west: `web` calls a gateway of east, to which that of west dials reverse sessions. A third cluster,
// north, is another peer of both.
import { once } from 'node:events'
import { connect, type ConnectionOptions, type TLSSocket } from 'node:tls'
import type { Test } from 'tap'
import { silentLogger } from '../../../../src/lib/log.ts'
import { names } from '../../../../src/mesh/snapshot/snapshot.ts'
import { meshGatewayId } from '../../../../src/mesh/names/spiffe.ts'
import { reverseServerName, sessionProtocol } from '../../../../src/proxy/gateway/reverse/handshake.ts'
import { startGateway } from '../../../../src/proxy/mesh-gateway.ts'
import type { Minted } from '../../../support/mint.ts'
import {
  apiId,
  apiSni,
  dbSni,
  eastDomain,
  endpointAt,
  gatewaySelf,
  hasEndpoint,
  metricOf,
  startScene,
  until,
  upstreamOf,
  westDomain,
} from '../../../support/scenes/proxy-scene.ts'

export const northDomain = 'cccccccc-0000-0000-0000-000000000003.consul'
export const eastGatewayId = meshGatewayId(eastDomain, 'east')
export const at = (port: number) => ({ address: '127.0.0.1', port })
export const rootsOf = (peer: string, trustDomain: string, root: Minted) => ({
  trustDomain,
  peer,
  exportedPartition: '',
  pems: [root.certPem],
})

export async function startReverse(t: Test, apiSettings?: { connectTimeoutMs: number }) {
  const scene = await startScene()
  const { east, west, mint, eastRoot, westRoot } = scene
  const northRoot = await mint.root(northDomain)
  east.tell('gateway', [
    ['self', 'gateway', gatewaySelf({ datacenter: 'east', trustDomain: eastDomain, spiffeId: eastGatewayId })],
    ['roots', names.localRoots, rootsOf('', eastDomain, eastRoot)],
    ['roots', 'west', rootsOf('west', westDomain, westRoot)],
    ['roots', 'north', rootsOf('north', northDomain, northRoot)],
    ['imported', 'api?peer=west', { sni: apiSni, service: 'api', peer: 'west', endpoints: 'west' }],
    ['imported', 'db?peer=west', { sni: dbSni, service: 'db', peer: 'west', endpoints: 'west' }],
    ['endpoints', 'west', { endpoints: [] }],
    ['reverse', 'west', { role: 'accept', gateways: [], way: 'reverse', wasReverse: true }],
    ['reverse', 'north', { role: 'accept', gateways: [], way: 'direct' }],
  ])
  const own = await startGateway({
    proxyId: 'gateway',
    agent: { url: east.url },
    admin: { host: '127.0.0.1', port: 0 },
    logger: silentLogger(),
  })
  t.teardown(() => own.close().then(() => scene.close()))
  await own.ready()
  const port = own.port('lan')!
  const sessions = (peer = 'west') => metricOf(own, `isthmus_proxy_reverse_sessions\\{peer="${peer}"[^}]*\\}`)
  await until(async () => (await metricOf(own, 'isthmus_proxy_leaf_expiry_seconds')) > 0)
  if (apiSettings)
    east.tell('web-sidecar-proxy', [['upstream', 'api?peer=west', { ...upstreamOf('api', 'http', apiSni, apiId), ...apiSettings }]])
  east.tell('web-sidecar-proxy', [
    ['endpoints', 'api-endpoints', { endpoints: [endpointAt(port)] }],
    ['endpoints', 'db-endpoints', { endpoints: [endpointAt(port)] }],
  ])
  await hasEndpoint(scene.web, port)
  return {
    ...scene,
    /** The gateway of east. */
    own,
    port,
    northRoot,
    sessions,
    /** Has the gateway of west dial this port. */
    dial: (to = port) => {
      west.tell('gateway', [
        ['roots', 'partner-east', rootsOf('partner-east', eastDomain, eastRoot)],
        ['reverse', 'partner-east', { role: 'dial', gateways: [at(to)], way: 'direct' }],
      ])
    },
    /** A session to the gateway of east with this certificate. */
    async session({ certPem: cert, keyPem: key }: Minted, number = 1, more: ConnectionOptions = {}): Promise<TLSSocket> {
      const servername = reverseServerName({ gateway: 'abc', number, replaces: 0 }, eastDomain)
      const socket = connect({
        port,
        host: '127.0.0.1',
        servername,
        cert,
        key,
        ALPNProtocols: [sessionProtocol],
        rejectUnauthorized: false,
        ...more,
      })
      t.teardown(() => socket.destroy())
      await Promise.race([once(socket, 'secureConnect'), once(socket, 'close')]).catch(() => {})
      return socket.on('error', () => {})
    },
  }
}
