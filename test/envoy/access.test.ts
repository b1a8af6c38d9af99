// Who gets an Envoy's configuration, which has a private key; and Envoys at the agent of another host.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { credentials, Metadata, Client, status, type ChannelCredentials } from '@grpc/grpc-js'
import t, { type Test } from 'tap'
import { resourceTypes } from '../../src/mesh/envoy/forms.ts'
import { peeringServerName } from '../../src/mesh/names/sni.ts'
import { bytesOf, jsonOf } from '../../src/wire/envoy/messages.ts'
import { discoveryService } from '../../src/wire/envoy/service.ts'
import { echo } from '../edge/scene.ts'
import { freePorts } from '../support/free-ports.ts'
import { Mint } from '../support/mint.ts'
import { call, cliPath, ClusterProcess, start, until } from '../support/processes.ts'
import { restartAgent } from '../support/scenes/three-hosts.ts'
import { envoyBin, skip, startEnvoy, startHost } from './envoy.ts'

t.setTimeout(600_000)
const same = (bytes: Buffer) => bytes

/** Asks for the leaf of a proxy. `ended` has the final status. */
function askForLeaf(
  t: Test,
  port: number,
  first: string | Buffer,
  token?: string,
  tls?: { credentials: ChannelCredentials; name: string },
) {
  const client = new Client(`127.0.0.1:${port}`, tls?.credentials ?? credentials.createInsecure(), {
    'grpc.ssl_target_name_override': tls?.name,
  })
  t.teardown(() => client.close())
  const metadata = new Metadata()
  if (token !== undefined) metadata.set('x-consul-token', token)
  const stream = client.makeBidiStreamRequest(discoveryService.delta.path, same, same, metadata)
  t.teardown(() => stream.cancel())
  const got: string[] = []
  stream.on('data', (bytes: Buffer) => got.push(JSON.stringify(jsonOf('envoy.service.discovery.v3.DeltaDiscoveryResponse', bytes))))
  const request = { node: { id: first }, type_url: `type.googleapis.com/${resourceTypes.secret}`, resource_names_subscribe: ['leaf'] }
  stream.write(typeof first === 'string' ? Buffer.from(bytesOf('envoy.service.discovery.v3.DeltaDiscoveryRequest', request)) : first)
  return { got, ended: new Promise<{ code: number; details: string }>(resolve => stream.on('error', resolve as never)) }
}

t.test('the token of the service decides, for as long as it lives', async t => {
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root' } }
  const { cluster, grpcPort } = await startHost(t, 'dc1', { acl })
  const api = async (method: string, path: string, body?: object) =>
    (await call(cluster.ports.http, path, { method, body, headers: { 'x-consul-token': 'root' } })).json as any
  await api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: {} } })
  const [own, other] = await Promise.all(
    ['web', 'db'].map(ServiceName => api('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName }] })),
  )
  for (const token of [undefined, '', 'unknown', other.SecretID]) {
    const { got, ended } = askForLeaf(t, grpcPort, 'web-sidecar-proxy', token)
    t.match(await ended, { code: status.PERMISSION_DENIED, details: /service:write/ })
    t.same(got, [])
  }
  const { got, ended } = askForLeaf(t, grpcPort, 'web-sidecar-proxy', own.SecretID)
  t.match(await until('it has a leaf', async () => got[0]), /PRIVATE KEY/)
  await api('DELETE', `/v1/acl/token/${own.AccessorID}`)
  t.match(await ended, { code: status.PERMISSION_DENIED })
})

t.test('without ACLs the port for peers serves no Envoy, and wrong requests are told what is wrong', async t => {
  const { cluster, grpcPort } = await startHost(t, 'dc1')
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'edge', Kind: 'api-gateway', Port: 9 })
  const { TrustDomain, Roots } = (await cluster.api('GET', '/v1/connect/ca/roots')).json as any
  const tls = { credentials: credentials.createSsl(Buffer.from(Roots[0].RootCert)), name: peeringServerName('dc1', TrustDomain) }
  t.match(await askForLeaf(t, cluster.ports.grpcTls, 'edge', undefined, tls).ended, {
    code: status.PERMISSION_DENIED,
    details: /only while its ACLs deny by default/,
  })
  t.match(await askForLeaf(t, grpcPort, '').ended, { code: status.INVALID_ARGUMENT, details: /node\.id/ })
  t.match(await askForLeaf(t, grpcPort, Buffer.from([0x0a, 0xff])).ended, { code: status.INVALID_ARGUMENT, details: /invalid xDS request/ })
  const early = askForLeaf(t, grpcPort, 'web-sidecar-proxy')
  await until('the agent says why it waits', async () => /web-sidecar-proxy is not registered/.test(cluster.agent.log()))
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: {} } })
  t.ok(await until('it is served once it is registered', async () => early.got[0]))
})

t.test("over TLS, Envoys get the operator's certificate, and peers that of the cluster", async t => {
  const mint = new Mint()
  const ca = await mint.root('operator')
  const { certPath: cert_file, keyPath: key_file } = await mint.leaf(ca, { san: 'DNS:localhost' })
  const shared = { encrypt: randomBytes(32).toString('base64'), tls: { grpc: { cert_file, key_file } } }
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root', agent: 'root' } }
  const server = await ClusterProcess.startInsecure('dc1', { ...shared, server: true, acl })
  t.teardown(() => server.stop())
  const retry_join = [`127.0.0.1:${server.ports.server}`]
  const host = await ClusterProcess.startInsecure('dc1', {
    ...shared,
    server: false,
    node_name: 'host',
    bind_addr: '127.0.0.2',
    retry_join,
    acl: { tokens: { agent: 'root' } },
  })
  t.teardown(() => host.stop())
  const api = ({ ports }: ClusterProcess, method: string, path: string, body?: object) =>
    call(ports.http, path, { method, body, headers: { 'x-consul-token': 'root' } })
  await api(server, 'PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { envoy_stats_flush_interval: '7s' } })
  const ofOperator = { credentials: credentials.createSsl(Buffer.from(ca.certPem)), name: 'localhost' }
  for (const agent of [server, host]) {
    await api(agent, 'PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: {} } })
    t.match(await askForLeaf(t, agent.ports.grpcTls, 'web-sidecar-proxy', undefined, ofOperator).ended, { details: /service:write/ })
    const { got } = askForLeaf(t, agent.ports.grpcTls, 'web-sidecar-proxy', 'root', ofOperator)
    t.match(await until('it has a leaf', async () => got[0]), /PRIVATE KEY/)
    t.match((await api(agent, 'GET', '/v1/agent/service/web-sidecar-proxy')).json, {
      Proxy: { Config: { envoy_stats_flush_interval: '7s' } },
    })
    if (skip) continue
    const [admin] = (await freePorts(1)) as [number]
    const flags = [
      `-http-addr=127.0.0.1:${agent.ports.http}`,
      '-token=root',
      `-grpc-ca-file=${ca.certPath}`,
      `-admin-bind=127.0.0.1:${admin}`,
    ]
    const envoy = start(process.execPath, [
      cliPath,
      'connect',
      'envoy',
      '-sidecar-for=web',
      `-envoy-binary=${envoyBin}`,
      ...flags,
      '--',
      '--concurrency',
      '1',
    ])
    t.teardown(() => envoy.stop())
    t.ok(await until('an Envoy has its listener', async () => (await call(admin, '/listeners')).text.includes('public_listener')))
  }
  const { TrustDomain, Roots } = (await api(server, 'GET', '/v1/connect/ca/roots')).json as any
  const ofCluster = { credentials: credentials.createSsl(Buffer.from(Roots[0].RootCert)), name: peeringServerName('dc1', TrustDomain) }
  t.match(await askForLeaf(t, server.ports.grpcTls, 'web-sidecar-proxy', undefined, ofCluster).ended, { details: /service:write/ })
})

t.test('the agent of another host serves its Envoys, which go on while it and the server are away', { skip }, async t => {
  const encrypt = randomBytes(32).toString('base64')
  const server = await startHost(t, 'dc1', { server: true, encrypt })
  const retry_join = [`127.0.0.1:${server.cluster.ports.server}`]
  const host = await startHost(t, 'dc1', { server: false, encrypt, node_name: 'host', bind_addr: '127.0.0.2', retry_join })
  const app = createServer(echo('api')).listen(0, '127.0.0.1').unref()
  await once(app, 'listening')
  const [LocalBindPort] = (await freePorts(1)) as [number]
  await server.cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const register = (service: object) => host.cluster.api('PUT', '/v1/agent/service/register', service)
  await register({ Name: 'api', Port: (app.address() as AddressInfo).port, Connect: { SidecarService: {} } })
  await register({
    Name: 'web',
    Port: 9,
    Connect: { SidecarService: { Proxy: { Upstreams: [{ DestinationName: 'api', LocalBindPort }] } } },
  })
  const [api] = await Promise.all([startEnvoy(t, host, 'api-sidecar-proxy'), startEnvoy(t, host, 'web-sidecar-proxy')])
  const status = async () => (await call(LocalBindPort, '/')).status
  await until('a request crosses', async () => (await status()) === 200)
  await server.cluster.killAgent()
  await restartAgent(host.cluster)
  for (let i = 0; i < 20; i++) t.equal(await status(), 200)
  await server.cluster.restartAgent()
  await server.cluster.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action: 'deny' }] })
  t.ok(await until('it is denied', async () => (await status()) === 403))
  t.equal(await api.count('update_rejected'), 0)
})
