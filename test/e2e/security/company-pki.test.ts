// A company PKI: an issuing CA is a trust anchor without its root, and the host's trust store verifies other servers but no mesh identity.
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { connect, createSecureServer } from 'node:http2'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { connect as connectTls, createSecureContext, type TlsOptions } from 'node:tls'
import t from 'tap'
import { askIdentity } from '../../../src/agent/identity/acl/identity-request.ts'
import { IdentityFile } from '../../../src/agent/client/link/identity.ts'
import { join } from '../../../src/agent/client/link/joining.ts'
import { probeOf } from '../../../src/checks/probes.ts'
import { parseEndpoint } from '../../../src/agent/state/store/etcd/member.ts'
import { systemClock } from '../../../src/lib/clock.ts'
import { trustOnly } from '../../../src/lib/tls/tls-trust.ts'
import { CheckDefinition } from '../../../src/mesh/catalog/check.ts'
import { remoteKeysOf } from '../../../src/mesh/config/key-source.ts'
import type { Endpoint, LinkedService } from '../../../src/mesh/snapshot/snapshot.ts'
import { readKeySet } from '../../../src/proxy/keys/read-key-set.ts'
import { ServiceDialer } from '../../../src/proxy/terminating/service-dialer.ts'
import { GrpcClient } from '../../../src/wire/grpc/grpc-client.ts'
import { nodeApi, nodeProtocol } from '../../../src/wire/cluster/node-link.ts'
import { freePorts } from '../../support/free-ports.ts'
import { Mint, type Minted } from '../../support/mint.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { eastName, peer, registerWeb, westName } from '../../support/scenes/two-clusters.ts'

const mint = new Mint()
const root = await mint.root('company.example')
const issuingCa = (trustDomain: string) => mint.leaf(root, { san: `URI:spiffe://${trustDomain}`, ca: true, days: 29 })
const [ofHost, other] = [await issuingCa('host.example'), await issuingCa('other.example')]
process.env['SSL_CERT_FILE'] = ofHost.certPath
const { signal } = new AbortController()

async function serve(issuer: Minted) {
  const leaf = await mint.leaf(issuer, { san: 'IP:127.0.0.1,IP:127.0.0.2,IP:::1,DNS:localhost' })
  const names: string[] = []
  const SNICallback: TlsOptions['SNICallback'] = (name, done) => {
    names.push(name)
    done(null)
  }
  const server = createSecureServer(
    { cert: leaf.certPem + issuer.certPem, key: leaf.keyPem, allowHTTP1: true, SNICallback },
    (_, response) => response.end('{}'),
  )
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const { port } = server.address() as AddressInfo
  return { port, url: `https://127.0.0.1:${port}`, names }
}
const [known, unknown] = [await serve(ofHost), await serve(other)]

t.test('a configured CA replaces the system roots', async t => {
  const jwks = (uri: string, pem?: string) =>
    readKeySet({ remote: { ...remoteKeysOf({ uri }), ...(pem && { trustedCa: { pem } }) } }, signal)
  for (const get of [jwks, (url: string, ca = '') => askIdentity(url, { ca })]) {
    await t.resolves(get(known.url))
    await t.resolves(get(unknown.url, other.certPem))
    await t.rejects(get(unknown.url), /issuer certificate/)
    await t.rejects(get(known.url, other.certPem), /issuer certificate/)
  }
  const secureContext = createSecureContext(trustOnly(''))
  await t.rejects(once(connectTls({ host: '127.0.0.1', port: known.port, secureContext }), 'secureConnect'), /issuer certificate/)
})

t.test('etcd and a terminating gateway trust an intermediate', async t => {
  for (const endpoint of [parseEndpoint(unknown.url, { ca: other.certPem }), parseEndpoint(known.url, {})]) {
    const client = new GrpcClient(endpoint, endpoint.credentials, { 'grpc.ssl_target_name_override': 'etcd' })
    t.equal(await new Promise(resolve => client.waitForReady(Date.now() + 20_000, resolve)), undefined)
    client.close()
  }
  const dialer = new ServiceDialer(
    () => {},
    () => {},
  )
  dialer.update({ tls: { caFile: other.certPath }, self: { service: 'billing', protocol: 'tcp' } } as LinkedService)
  for (const server of [known, unknown]) {
    const dialed = await dialer.dial({ address: '127.0.0.1', port: server.port } as Endpoint, 20_000)
    t.equal(dialed.ok, server === unknown)
    if (dialed.ok) dialed.stream.destroy()
  }
})

t.test('checks use the system roots, and TLSServerName may be an IP address', async t => {
  const address = `localhost:${known.port}`
  for (const kind of [{ http: `https://${address}` }, { tcp: address, tcpUseTls: true }, { h2ping: address, h2pingUseTls: true }]) {
    const run = (tlsServerName: string) => {
      const definition = CheckDefinition.parse({ ...kind, tlsServerName })
      return probeOf(definition)!(definition, signal)
    }
    known.names.length = 0
    for (const name of ['', '127.0.0.2', '::1']) t.match(await run(name), { status: 'passing' }, `${Object.keys(kind)[0]} ${name}`)
    t.same(known.names, ['localhost'], 'only a host name is sent as SNI')
    t.match(await run('127.0.0.3'), { status: 'critical', output: /127\.0\.0\.3/ })
  }
})

t.test('clusters whose mesh CAs are intermediates', async t => {
  process.env['NODE_EXTRA_CA_CERTS'] = root.certPath
  const served = await mint.leaf(root, { san: 'DNS:localhost' })
  const start = async (name: string, id: string) => {
    const { keyPem, certPem } = await issuingCa(`${id}.consul`)
    const tls = { internal_rpc: { cert_file: served.certPath, key_file: served.keyPath } }
    const cluster = await ClusterProcess.startInsecure(name, { tls, connect: { ca_config: { private_key: keyPem, root_cert: certPem } } })
    t.teardown(() => cluster.stop())
    return cluster
  }
  const [east, west] = [await start('east', crypto.randomUUID()), await start('west', crypto.randomUUID())]

  await t.test('peer, and call each other', async t => {
    await peer({ east, west })
    const [port, gatewayPort] = (await freePorts(2)) as [number, number]
    await west.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: west.ports.http, Connect: { SidecarService: {} } })
    await west.api('PUT', '/v1/config', {
      Kind: 'exported-services',
      Name: 'default',
      Services: [{ Name: 'api', Consumers: [{ Peer: eastName }] }],
    })
    await west.api('PUT', '/v1/config', {
      Kind: 'service-intentions',
      Name: 'api',
      Sources: [{ Name: 'web', Peer: eastName, Action: 'allow' }],
    })
    await registerWeb(east, [{ DestinationName: 'api', DestinationPeer: westName, LocalBindPort: port }])
    await Promise.all([
      west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${gatewayPort}`),
      west.proxy('api', 'sidecar', '--for', 'api'),
      east.proxy('web', 'sidecar', '--for', 'web'),
    ])
    await t.resolves(until('web reaches api', async () => (await call(port, '/v1/catalog/datacenters')).text.includes('west')))
  })

  await t.test('authenticate a node by the mesh CA only, under every server name', async t => {
    const { JoinToken: token } = (await west.api('POST', '/v1/operator/join-token', {})).json as { JoinToken: string }
    const at = { host: '127.0.0.1', port: west.ports.server }
    const options = {
      joinConfig: { addresses: [at], caFiles: [], token },
      former: undefined,
      clock: systemClock,
      key: await new IdentityFile(undefined).key(),
    }
    const node = await join({ node: 'n1', datacenter: undefined, nodeId: '', domain: 'consul' }, options)
    const ofSystemRoot = await mint.leaf(root, { san: /URI:[^,]+/.exec(new X509Certificate(node.certPem).subjectAltName!)![0] })
    const report = async (servername: string, { certPem: cert, keyPem: key }: Pick<Minted, 'certPem' | 'keyPem'>) => {
      const socket = connectTls({ ...at, servername, cert, key, rejectUnauthorized: false, ALPNProtocols: [nodeProtocol] })
      await once(socket, 'secureConnect')
      const session = connect('https://localhost', { createConnection: () => socket })
      return text(session.request({ ':method': 'PUT', ':path': nodeApi.records }).end('{}')).finally(() => session.destroy())
    }
    for (const name of ['localhost', `server.west.${node.trustDomain}`]) {
      t.notMatch(await report(name, { certPem: node.certPem, keyPem: node.privateKeyPem }), /certificate/, name)
      t.match(await report(name, ofSystemRoot), /the certificate of this agent is not accepted/, name)
    }
  })
})
