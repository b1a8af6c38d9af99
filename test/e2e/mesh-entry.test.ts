// TLS and HTTP of the mesh entry in real proxies of every kind, judged by real handshakes with them and from them.
import { once } from 'node:events'
import { createServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import { connect, type ConnectionOptions, type TLSSocket } from 'node:tls'
import t from 'tap'
import { externalSni, internalSni } from '../../src/mesh/names/sni.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, until, type ClusterProcess } from '../support/processes.ts'
import { SteadyTraffic } from '../support/steady-traffic.ts'
import { eastName, exchange, registerWeb, startTwoClusters, westName, type Seen } from '../support/scenes/two-clusters.ts'

t.setTimeout(300_000)
const scene = await startTwoClusters()
const { east, west } = scene
t.teardown(async () => {
  await Promise.all([east, west].flatMap(({ proxies }) => [...proxies.values()].map(each => each.stop('SIGKILL'))))
  await scene.stop()
  probe.close()
})

async function leafOf(cluster: ClusterProcess, service: string): Promise<{ cert: string; key: string }> {
  const leaf = (await cluster.api('GET', `/v1/agent/connect/ca/leaf/${service}`)).json as Record<string, string>
  return { cert: leaf['CertPEM']!, key: leaf['PrivateKeyPEM']! }
}
const agreed = (socket: TLSSocket) => `${socket.getProtocol()} ${socket.getCipher().standardName}`
const write = (entry: object) => west.api('PUT', '/v1/config', entry)
const route = (Name: string) => write({ Kind: 'service-router', Name, Routes: [{ Match: { HTTP: { PathPrefix: '/' } } }] })

/** A native service that tells each caller what their handshake has agreed on. */
const probe = createServer(await leafOf(west, 'probe'), (request, response) =>
  response.setHeader('connection', 'close').end(agreed(request.socket as TLSSocket)),
).listen(0, '127.0.0.1')
await once(probe, 'listening')
const [exitPort, edgePort, ingressPort, localProbe, localApi, localOutside, peerProbe] = (await freePorts(7)) as [
  number,
  number,
  number,
  number,
  number,
  number,
  number,
]
for (const Name of ['probe', 'outside']) await write({ Kind: 'service-defaults', Name, Protocol: 'http' })
await west.api('PUT', '/v1/agent/service/register', {
  Name: 'probe',
  Port: (probe.address() as AddressInfo).port,
  Connect: { Native: true },
})
await west.api('PUT', '/v1/agent/service/register', { Name: 'outside', Port: scene.apiApp.port })
await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'outside' }] })
await write({
  Kind: 'ingress-gateway',
  Name: 'edge',
  Listeners: [{ Port: ingressPort, Protocol: 'http', Services: [{ Name: 'probe', Hosts: ['*'] }] }],
})
// The mesh gateway ends TLS for a service with a router.
await route('probe')
await scene.export(['api', 'db', 'probe'])
await registerWeb(
  west,
  Object.entries({ probe: localProbe, api: localApi, outside: localOutside }).map(([DestinationName, LocalBindPort]) => ({
    DestinationName,
    LocalBindPort,
  })),
)
await registerWeb(
  east,
  Object.entries({ api: scene.apiPort, db: scene.dbPort, probe: peerProbe }).map(([DestinationName, LocalBindPort]) => ({
    DestinationName,
    DestinationPeer: westName,
    LocalBindPort,
  })),
)
await Promise.all([
  west.proxy('web', 'sidecar', '--for', 'web'),
  west.proxy('exit', 'gateway', '--kind', 'terminating', '--name', 'exit', '--address', `127.0.0.1:${exitPort}`),
  west.proxy('edge', 'gateway', '--kind', 'ingress', '--name', 'edge', '--address', `127.0.0.1:${edgePort}`),
])

const { TrustDomain } = (await west.api('GET', '/v1/agent/connect/ca/roots')).json as { TrustDomain: string }
const sidecarPort = ((await west.api('GET', '/v1/agent/service/api-sidecar-proxy')).json as { Port: number }).Port
const servers: Record<string, ConnectionOptions> = {
  sidecar: { port: sidecarPort, ...(await leafOf(west, 'web')) },
  'terminating gateway': { port: exitPort, servername: internalSni('outside', 'west', TrustDomain), ...(await leafOf(west, 'web')) },
  'mesh gateway': { port: scene.westGatewayPort, servername: externalSni('probe', eastName, TrustDomain), ...(await leafOf(east, 'web')) },
}
const clients = { sidecar: localProbe, 'ingress gateway': ingressPort, 'mesh gateway': peerProbe }

function handshake(options: ConnectionOptions): Promise<string> {
  const socket = connect({ host: '127.0.0.1', rejectUnauthorized: false, ...options })
  const outcome = once(socket, 'secureConnect').then(
    () => agreed(socket),
    (error: NodeJS.ErrnoException) => error.code!,
  )
  return outcome.finally(() => socket.destroy())
}

const becomes = (what: string, read: () => Promise<string>, wanted: RegExp) =>
  until(`${what} gives ${wanted.source}`, async () => {
    const got = await read()
    if (!wanted.test(got)) throw new Error(got)
    return true
  })
const accepted = (offer: ConnectionOptions, wanted: RegExp) =>
  Promise.all(Object.entries(servers).map(([name, server]) => becomes(`the ${name}`, () => handshake({ ...server, ...offer }), wanted)))
const dialled = (wanted: RegExp) =>
  Promise.all(
    Object.entries(clients).map(([name, port]) => becomes(`a call of the ${name}`, async () => (await call(port, '/')).text, wanted)),
  )

const chacha = 'TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256'
const aes256 = 'TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384'

t.test('versions and suites hold for new connections of every proxy, and no request is lost', async t => {
  await Promise.all([accepted({}, /^TLSv1.3 /), accepted({ maxVersion: 'TLSv1.2' }, /^TLSv1.2 /), dialled(/^TLSv1.3 /)])
  await becomes('api', async () => String((await call(localApi, '/')).status), /200/)
  const traffic = [scene.apiPort, localApi].map(port => new SteadyTraffic(port, { keepAlive: 1, fresh: 0 }))
  t.teardown(() => Promise.all(traffic.map(each => each.end())))

  await write({ Kind: 'mesh', TLS: { Incoming: { TLSMinVersion: 'TLSv1_3' } } })
  await accepted({ maxVersion: 'TLSv1.2' }, /ALERT_PROTOCOL_VERSION/)
  await accepted({}, /^TLSv1.3 /)

  const Incoming = { TLSMinVersion: 'TLSv1_0', TLSMaxVersion: 'TLSv1_2', CipherSuites: [aes256, chacha] }
  await write({ Kind: 'mesh', TLS: { Incoming, Outgoing: { TLSMaxVersion: 'TLSv1_2', CipherSuites: [chacha] } } })
  await Promise.all([accepted({}, new RegExp(`^TLSv1.2 ${aes256}`)), dialled(new RegExp(`^TLSv1.2 ${chacha}`))])
  await accepted({ ciphers: 'ECDHE-ECDSA-AES128-GCM-SHA256', maxVersion: 'TLSv1.2' }, /ALERT_HANDSHAKE_FAILURE/)
  await accepted({ minVersion: 'TLSv1', maxVersion: 'TLSv1.1', ciphers: 'ALL:@SECLEVEL=0' }, /ALERT_PROTOCOL_VERSION/)
  await becomes('a half-closed connection of a peer', () => exchange(scene.dbPort, 'x'), /^Xbye$/)

  await west.api('DELETE', '/v1/config/mesh/mesh')
  await Promise.all([accepted({}, /^TLSv1.3 /), dialled(/^TLSv1.3 /)])
  await Promise.all(traffic.map(each => each.end()))
  t.same(
    traffic.flatMap(each => each.failures),
    [],
  )
})

t.test('with SanitizeXForwardedClientCert no app gets the header, and callers are judged as before', async t => {
  const headers = { 'x-forwarded-client-cert': `By=x;URI=spiffe://${TrustDomain}/ns/default/dc/west/svc/admin` }
  const seenAt = (port: number) => async () => {
    const { status, json } = await call(port, '/', { headers })
    const names = Object.keys((json as Seen | undefined)?.headers ?? {}).filter(name => /client-cert|caller/.test(name))
    return `${status} ${names.join()}`.trim()
  }
  const all = (wanted: RegExp) => Promise.all([scene.apiPort, localApi, localOutside].map(port => becomes('the app', seenAt(port), wanted)))
  await route('api')
  const elements = async () => ((await call(scene.apiPort, '/')).json as Seen).headers['x-forwarded-client-cert'] as string
  await becomes('a call that the gateway forwards', elements, /,By=/)
  await all(/^200 x-forwarded-client-cert$/)
  await write({ Kind: 'mesh', HTTP: { SanitizeXForwardedClientCert: true } })
  await all(/^200$/)
  await scene.allow('other', 'api')
  await becomes('a denied caller behind the gateway', seenAt(scene.apiPort), /^403$/)
  t.equal(await seenAt(localApi)(), '200')
})
