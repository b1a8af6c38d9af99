/** The gRPC server: which clients it accepts, what it serves, and how a new certificate affects open connections. */
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import t, { type Test } from 'tap'
import { startEnvoyPort } from '../../../../src/agent/apis/grpc/envoy-port.ts'
import { GrpcPort, listen } from '../../../../src/agent/apis/grpc/port.ts'
import { startGrpcServer } from '../../../../src/agent/apis/grpc/server.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { decodeToken } from '../../../../src/mesh/peering/peering-token.ts'
import { peeringServerName } from '../../../../src/mesh/names/sni.ts'
import { serverId } from '../../../../src/mesh/names/spiffe.ts'
import { ExportedService } from '../../../../src/wire/gen/peerstream.ts'
import { heartbeat, typeUrls, upsert } from '../../../../src/wire/peering/peer-stream.ts'
import { needsLoopback } from '../../../support/needs.ts'
import { eventually } from '../../../support/until.ts'
import { Cluster, until } from '../../mesh/peering/cluster.ts'
import { Caller, handshake } from './client.ts'

const withoutSecondAddress = await needsLoopback('127.0.0.2')

async function scene(t: Test) {
  const cluster = await Cluster.start('dc1')
  t.teardown(() => cluster.close())
  const serverName = peeringServerName('dc1', cluster.ca.trustDomain)
  const roots = () => cluster.ca.roots().value.roots.map(root => root.rootCert)
  const caller = (tls = true) => {
    const made = tls ? new Caller(cluster.grpcServer!.port, { roots: roots(), serverName }) : new Caller(cluster.plaintext!.port)
    t.teardown(() => made.close())
    return made
  }
  const openStream = async (via: Caller) => {
    const decoded = decodeToken(await cluster.peerings.generateToken({ peerName: 'p' }))
    if (!decoded.ok) throw new Error(decoded.message)
    const { peerId, establishmentSecret } = decoded.token
    const answer = await via.exchange({ PeerID: peerId, EstablishmentSecret: establishmentSecret })
    if (!('secret' in answer)) throw new Error(answer.details)
    const stream = via.stream(
      { Payload: { $case: 'open', value: { PeerID: peerId, StreamSecretID: answer.secret, Remote: undefined } } },
      heartbeat,
    )
    await until(() => cluster.state('p') === 'ACTIVE')
    return stream
  }
  return { cluster, serverName, roots, caller, openStream }
}

void t.test('it offers the post-quantum key exchange if the runtime has it, and no finite-field group', async t => {
  const { cluster, serverName, roots } = await scene(t)
  const withGroup = (ecdhCurve: string) => handshake(cluster.grpcServer!.port, { servername: serverName, ca: roots(), ecdhCurve })
  const hasHybrid = process.versions.openssl.localeCompare('3.5', 'en', { numeric: true }) >= 0
  for (const group of [...(hasHybrid ? ['X25519MLKEM768'] : []), 'X25519', 'P-256']) await t.resolves(withGroup(group), group)
  await t.rejects(withGroup('ffdhe2048'), /handshake failure/)
})

void t.test('it negotiates h2 and shows the certificate of the peering name', async t => {
  const { cluster, serverName, roots } = await scene(t)
  const { alpn, subjectAltName } = await handshake(cluster.grpcServer!.port, { servername: serverName, ca: roots(), ALPNProtocols: ['h2'] })
  t.equal(alpn, 'h2')
  t.equal(subjectAltName, `DNS:${serverName}, URI:${serverId(cluster.ca.trustDomain, 'dc1')}`)
  t.equal((await handshake(cluster.grpcServer!.port, { servername: serverName, ca: roots() })).alpn, false)
})

void t.test('authenticated peers do not count against the limit of connections', async t => {
  const { cluster, caller, openStream } = await scene(t)
  await openStream(caller())
  const grpc = new GrpcPort(cluster.peerings)
  t.teardown(() => grpc.close())
  const listener = grpc.follow(createServer())
  const port = await listen(listener, '127.0.0.1', 0, 'gRPC')
  let admitted = 0
  const isDropped = once(listener, 'drop')
  const dial = () => connect(port, '127.0.0.1').on('error', () => {})
  listener.on('connection', () => (admitted += 1) && dial())
  dial()
  await isDropped
  t.equal(admitted, 512 + 1)
})

void t.test('it listens on several addresses with one port', { skip: withoutSecondAddress }, async t => {
  const { cluster, serverName, roots } = await scene(t)
  const { ca, peerings } = cluster
  const logger = silentLogger()
  const server = await startGrpcServer({ address: '127.0.0.1', port: 0, more: ['127.0.0.2'], ca, peerings, logger })
  const addresses = ['127.0.0.1', '127.0.0.2'].map(host => ({ host, port: 0 }))
  const plaintext = await startEnvoyPort({ addresses, peerings, serveEnvoy: () => {} })
  t.teardown(() => Promise.all([server.close(), plaintext.close()]))
  const alpns = ['127.0.0.1', '127.0.0.2'].map(host => {
    return handshake(server.port, { host, servername: serverName, ca: roots(), ALPNProtocols: ['h2'] })
  })
  t.match(await Promise.all(alpns), [{ alpn: 'h2' }, { alpn: 'h2' }])
  const socket = connect(plaintext.port, '127.0.0.2')
  await new Promise((resolve, reject) => socket.once('connect', resolve).once('error', reject))
  socket.destroy()
})

void t.test('a client without ALPN is served', async t => {
  const { cluster, serverName, roots } = await scene(t)
  const { connect: tlsConnect } = await import('node:tls')
  const { connect: http2Connect } = await import('node:http2')
  const socket = tlsConnect({ host: '127.0.0.1', port: cluster.grpcServer!.port, servername: serverName, ca: roots() })
  await new Promise(resolve => socket.once('secureConnect', resolve))
  const session = http2Connect(`https://${serverName}`, { createConnection: () => socket })
  const path = '/hashicorp.consul.internal.peerstream.PeerStreamService/ExchangeSecret'
  const request = session.request({ ':method': 'POST', ':path': path, 'content-type': 'application/grpc', te: 'trailers' })
  request.end(Buffer.alloc(5))
  const headers = await new Promise<Record<string, unknown>>(resolve => {
    request.on('response', resolve)
  })
  t.equal(headers['grpc-status'] ?? '13', '13')
  session.destroy()
})

void t.test('over TLS and in plaintext the same two methods are there, and no other', async t => {
  const { caller } = await scene(t)
  for (const via of [caller(true), caller(false)]) {
    t.match(await via.exchange({ PeerID: 'x', EstablishmentSecret: '' }), { code: 13, details: /UUID/ })
    t.equal(await via.other('/hashicorp.consul.internal.peering.PeeringService/PeeringList'), 12)
    t.equal(await via.other('/grpc.health.v1.Health/Check'), 12)
  }
})

void t.test('a new certificate serves the next handshake and leaves the streams alone', async t => {
  const { cluster, serverName, roots, caller, openStream } = await scene(t)
  const oldRoots = roots()
  const stream = await openStream(caller())
  const look = () => handshake(cluster.grpcServer!.port, { servername: serverName, ca: oldRoots })
  const before = await look()
  await cluster.ca.rotate()
  const end = performance.now() + 5000
  let after = await look()
  while (after.fingerprint === before.fingerprint && performance.now() < end) after = await look()
  t.not(after.fingerprint, before.fingerprint, 'a dialer that holds only the old root still gets in')
  t.equal(stream.over, false)
  t.equal(cluster.state('p'), 'ACTIVE')
})

void t.test('peers get a new certificate, too, where Envoys have one of their own', async t => {
  const { cluster, serverName, roots } = await scene(t)
  const { certPem: cert, privateKeyPem: key } = await cluster.ca.issueServerCertificate()
  cluster.grpcServer!.serveEnvoys(() => {}, { context: () => ({ cert, key }), onChange: () => {} })
  const ca = roots()
  const look = async () => (await handshake(cluster.grpcServer!.port, { servername: serverName, ca })).fingerprint
  const before = await look()
  await cluster.ca.rotate()
  await t.resolves(eventually(async () => (await look()) !== before))
})

void t.test('bytes that are no gRPC do no harm', async t => {
  const { cluster, caller } = await scene(t)
  for (const port of [cluster.grpcServer!.port, cluster.plaintext!.port]) {
    const socket = connect(port, '127.0.0.1')
    socket.on('error', () => undefined)
    socket.resume()
    socket.write('GET / HTTP/1.1\r\nhost: x\r\n\r\n')
    await new Promise(resolve => socket.on('close', resolve))
    const rude = connect(port, '127.0.0.1')
    rude.on('error', () => undefined)
    await new Promise(resolve => rude.once('connect', resolve))
    rude.resetAndDestroy()
  }
  t.match(await caller().exchange({ PeerID: 'x', EstablishmentSecret: '' }), { code: 13 })
})

void t.test('an undecodable message ends its stream only', async t => {
  const { cluster, caller, openStream } = await scene(t)
  const via = caller()
  const stream = await openStream(via)
  const raw = via.client.makeBidiStreamRequest(
    '/hashicorp.consul.internal.peerstream.PeerStreamService/StreamResources',
    (bytes: Buffer) => bytes,
    (bytes: Buffer) => bytes,
  )
  raw.on('error', () => undefined)
  const ended = new Promise<{ code: number }>(resolve => {
    raw.on('status', resolve)
  })
  raw.on('data', () => undefined)
  raw.write(Buffer.from('ffffffffff', 'hex'))
  t.not((await ended).code, 0)
  t.equal(stream.over, false)
  t.equal(cluster.state('p'), 'ACTIVE')
})

void t.test('a service of nine megabytes is taken from a dialer', async t => {
  const { cluster, caller, openStream } = await scene(t)
  const stream = await openStream(caller())
  const tag = 'x'.repeat(1000)
  const nodes = Array.from({ length: 90 }, (_, i) => ({
    Node: { Node: `n${i}` },
    Service: { ID: `big-${i}`, Service: 'big', Tags: Array.from({ length: 100 }, () => tag) },
  }))
  const value = ExportedService.encode(ExportedService.fromPartial({ Nodes: nodes })).finish()
  t.ok(value.length > 9_000_000)
  stream.call.write(upsert(typeUrls.service, 'big', '00000001', value))
  await until(() => stream.received.some(({ Payload }) => Payload?.$case === 'request' && Payload.value.ResponseNonce !== ''))
  t.equal(cluster.tables.instances('big', 'p').value.length, 90)
})
