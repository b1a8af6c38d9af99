// Connections that outlive the certificates of their handshake, and those that must not. The tests move `Date.now`, by which proxies expire certificates.
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { connect as connectHttp2, createServer as createHttp2Server } from 'node:http2'
import { connect as connectTcp, type AddressInfo } from 'node:net'
import type { Duplex } from 'node:stream'
import { connect, createServer, type ConnectionOptions, type TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { externalSni } from '../../../src/mesh/names/sni.ts'
import { serviceId } from '../../../src/mesh/names/spiffe.ts'
import { names } from '../../../src/mesh/snapshot/snapshot.ts'
import { createProof, type TlsRole } from '../../../src/proxy/identity/certificate-proof.ts'
import { renewalTimers } from '../../../src/proxy/identity/renewal.ts'
import { tcpMuxProtocol } from '../../../src/proxy/identity/tls.ts'
import { maxProofBytes } from '../../../src/proxy/io/proof-channel.ts'
import { asDuplex } from '../../../src/proxy/mux/as-duplex.ts'
import { frame } from '../../../src/proxy/mux/frames.ts'
import { MuxSession } from '../../../src/proxy/mux/session.ts'
import type { Minted } from '../../support/mint.ts'
import {
  dbId,
  dbSni,
  eastDomain,
  endpointAt,
  hasEndpoint,
  sidecarSelf,
  source,
  startInstance,
  startScene,
  until,
  upstreamOf,
  webId,
  westDomain,
  westResources,
  type Scene,
} from '../../support/scenes/proxy-scene.ts'
import { within } from '../../support/until.ts'
import { rootsOf, startReverse } from '../gateway/reverse/scene.ts'
import { encode } from '../mux/wire.ts'

const { now } = Date
const eastOf = (...roots: Minted[]) => ({ ...rootsOf('partner-east', eastDomain, roots[0]!), pems: roots.map(each => each.certPem) })
const westOf = (...roots: Minted[]) => ({ ...rootsOf('west', westDomain, roots[0]!), pems: roots.map(each => each.certPem) })
const proofOf = (socket: TLSSocket, role: TlsRole, { certPem, keyPem }: Minted) =>
  createProof(socket, role, { certPem, keyPem, generation: '' })

function passDays(t: Test, days: number): void {
  Date.now = () => now() + days * 86_400_000
  t.teardown(() => void (Date.now = now))
}

/** Resolves once every session has been checked again. */
function nextCheck(): Promise<void> {
  return new Promise(resolve => {
    const watch = { check: () => (renewalTimers.delete(watch), resolve()) }
    renewalTimers.add(watch)
  })
}

let echoCount = 0

/** Returns true if a message comes back, and false if the stream closes. */
function echoes(stream: Duplex): Promise<boolean> {
  const message = `echo ${++echoCount};`
  const answer = new Promise<boolean>(resolve => {
    if (stream.destroyed) return resolve(false)
    stream.setMaxListeners(0)
    stream.on('error', () => {}).once('close', () => resolve(false))
    stream.on('data', (chunk: Buffer) => chunk.includes(message) && resolve(true)).write(message)
  })
  return within('an echo or the end of the stream', answer)
}

async function started(t: Test): Promise<Scene> {
  const scene = await startScene()
  t.teardown(() => scene.close())
  return scene
}

/** Opens a session to the sidecar of db, with one connection to its app. */
async function callDb(
  scene: Scene,
  { certPem: cert, keyPem: key }: Minted,
  { offers = true, ...more }: ConnectionOptions & { offers?: boolean } = {},
) {
  const address = { host: '127.0.0.1', port: scene.db.port('public')!, servername: dbSni }
  const socket = connect({ ...address, cert, key, ALPNProtocols: [tcpMuxProtocol], rejectUnauthorized: false, ...more })
  await once(socket, 'secureConnect')
  const session = new MuxSession(socket, { role: 'client' })
  if (offers) session.proofs.offer()
  const stream = asDuplex(session.open()!)
  if (!(await echoes(stream))) throw new Error('the session does not work')
  return {
    socket,
    session,
    isOpen: () => echoes(stream),
    /** Resolves once the sidecar has read the proof. */
    async send(proof: Buffer): Promise<void> {
      session.proofs.send(proof)
      await echoes(stream)
    },
  }
}

/** Adds the service `feed`, which echoes over HTTP/2, and returns the port at which web calls it. */
async function addHttp2Service(t: Test, scene: Awaited<ReturnType<typeof startReverse>>): Promise<number> {
  const app = createHttp2Server((request, response) => void request.pipe(response)).listen(0, '127.0.0.1')
  await once(app, 'listening')
  const [sni, spiffeId, { port }] = [
    externalSni('feed', 'partner-east', westDomain),
    serviceId(westDomain, 'west', 'feed'),
    app.address() as AddressInfo,
  ]
  const sidecar = await startInstance(scene, 'feed', port, { service: 'feed', spiffeId, protocol: 'grpc' })
  t.teardown(() => sidecar.close().then(() => void app.close()))
  scene.west.tell(
    'feed',
    westResources(sidecarSelf('west', 'feed', 'grpc', port, { proxyId: 'feed' }), scene, [source('web', 'allow', 'partner-east', 'feed')]),
  )
  scene.west.tell('gateway', [
    ['exported', sni, { sni, service: 'feed', peer: 'partner-east', endpoints: 'feed' }],
    ['endpoints', 'feed', { endpoints: [endpointAt(sidecar.port('public')!)] }],
  ])
  scene.east.tell('gateway', [['imported', 'feed?peer=west', { sni, service: 'feed', peer: 'west', endpoints: 'west' }]])
  scene.east.tell('web-sidecar-proxy', [
    ['upstream', 'feed?peer=west', upstreamOf('feed', 'grpc', sni, spiffeId)],
    ['endpoints', 'feed-endpoints', { endpoints: [endpointAt(scene.port)] }],
  ])
  await hasEndpoint(scene.gateway, sidecar.port('public')!)
  await until(() => scene.web.port('feed?peer=west') !== undefined && JSON.stringify(scene.own.status.plan()).includes(sni))
  return scene.web.port('feed?peer=west')!
}

t.test(
  'TCP, WebSocket and HTTP/2 streams on a reverse session survive the expiry of all certificates, and the removal of their roots',
  async t => {
    const scene = await startReverse(t)
    const { east, west, web, mint, eastRoot, westRoot } = scene
    const client = connectHttp2(`http://127.0.0.1:${await addHttp2Service(t, scene)}`).on('error', () => {})
    scene.dial()
    await until(async () => (await scene.sessions()) > 0)
    const [tcp, upgraded] = ['db', 'api'].map(name => connectTcp(web.port(`${name}?peer=west`)!, '127.0.0.1'))
    t.teardown(() => [client, tcp!, upgraded!].forEach(each => each.destroy()))
    await once(
      upgraded!.on('connect', () => upgraded!.write('GET / HTTP/1.1\r\nhost: api\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n')),
      'data',
    )
    const http2 = client.request({ ':method': 'POST', ':path': '/' })
    const open = async () => ({ tcp: await echoes(tcp!), upgraded: await echoes(upgraded!), http2: await echoes(http2) })
    const allOpen = { tcp: true, upgraded: true, http2: true }
    t.strictSame(await open(), allOpen, 'all work at first')

    const [eastProxies, westProxies] = [
      ['gateway', 'web-sidecar-proxy'],
      ['gateway', 'api-sidecar-proxy', 'db-sidecar-proxy', 'feed'],
    ]
    const [newEast, newWest] = [await mint.root(eastDomain), await mint.root(westDomain)]
    for (const id of eastProxies) east.tell(id, [['roots', 'west', westOf(westRoot, newWest)]])
    for (const id of westProxies) west.tell(id, [['roots', 'partner-east', eastOf(eastRoot, newEast)]])
    const signed = east.signed + west.signed
    Object.assign(east, { root: newEast, leafDays: 20 })
    Object.assign(west, { root: newWest, leafDays: 20 })
    for (const id of eastProxies) east.tell(id, [['roots', names.localRoots, rootsOf('', eastDomain, newEast)]])
    for (const id of westProxies) west.tell(id, [['roots', names.localRoots, rootsOf('', westDomain, newWest)]])
    await until(() => east.signed + west.signed >= signed + eastProxies.length + westProxies.length)
    // One check may precede the arrival of a certificate, the next sends its proof, and the third verifies it.
    for (let i = 0; i < 3; i++) await open().then(nextCheck)

    passDays(t, 5)
    for (const id of eastProxies) east.tell(id, [['roots', 'west', westOf(newWest)]])
    for (const id of westProxies) west.tell(id, [['roots', 'partner-east', eastOf(newEast)]])
    await nextCheck().then(nextCheck)
    t.strictSame(await open(), allOpen, 'all still work')

    // Neither cluster signs any longer, as if it had evicted its proxies.
    east.ageMs = west.ageMs = 1
    passDays(t, 21)
    await until(async () => !Object.values(await open()).includes(true))
    t.pass('all close when the renewed certificates expire')
  },
)

t.test('an evicted caller cannot extend its connection', async t => {
  const scene = await started(t)
  const { mint, eastRoot, westRoot } = scene
  const leaf = (days: number, issuer = eastRoot, uri = webId) => mint.leaf(issuer, { san: `URI:${uri}`, days })
  const [evicted, siblingBefore, siblingNow] = [await leaf(1), await leaf(1), await leaf(3)]
  const sibling = await callDb(scene, siblingBefore)
  const siblingProof = proofOf(sibling.socket, 'client', siblingNow)
  await sibling.send(siblingProof)
  const proving = (minted: Minted) => (socket: TLSSocket) => proofOf(socket, 'client', minted)
  const forged: Record<string, (socket: TLSSocket) => Buffer> = {
    "the sibling's certificate without its key": proving({ ...siblingNow, keyPem: evicted.keyPem }),
    "the sibling's proof, replayed": () => siblingProof,
    'a proof for the other direction': socket => proofOf(socket, 'server', siblingNow),
    'a proof whose chain was changed': socket => Buffer.concat([proving(siblingNow)(socket), Buffer.from(eastRoot.certPem)]),
    'no certificate': () => Buffer.from('text'),
  }
  const refused: typeof forged = {
    'its old certificate': proving(evicted),
    'another service': proving(await leaf(3, eastRoot, serviceId(eastDomain, 'east', 'other'))),
    'an unknown CA': proving(await leaf(3, await mint.root(eastDomain))),
    "another cluster's CA": proving(await leaf(3, westRoot)),
    'a certificate that it has signed itself': proving(mint.chained(await leaf(3, evicted), evicted)),
  }
  const callers = new Map([['no proof', await callDb(scene, evicted)]])
  for (const [name, proof] of Object.entries({ ...forged, ...refused })) {
    const caller = await callDb(scene, evicted)
    await caller.send(proof(caller.socket))
    callers.set(name, caller)
  }
  const open = async () => (await Promise.all([...callers].map(async ([name, each]) => ((await each.isOpen()) ? [name] : [])))).flat()
  await nextCheck()
  t.strictSame(await open(), ['no proof', ...Object.keys(refused)], 'a forged proof closes its connection at once')
  passDays(t, 1.5)
  await until(() => callers.get('no proof')!.session.isClosed)
  t.strictSame(await open(), [], 'the others close when the certificate expires')
  t.equal(await sibling.isOpen(), true, 'the sibling stays connected')
})

t.test('a revocation applies to the renewed certificate', async t => {
  const scene = await started(t)
  const { mint, west, westRoot } = scene
  const leaf = (days: number) => mint.leaf(westRoot, { san: `URI:${serviceId(westDomain, 'west', 'job')}`, days })
  // A revocation covers the certificates up to a position, so the handshakes use the last one.
  const [revokedBefore, revokedLater, first] = [await leaf(3), await leaf(3), await leaf(1)]
  const revoke = ({ certPem }: Minted) => {
    const revoked = [{ partition: 'default', position: Number.parseInt(new X509Certificate(certPem).serialNumber, 16), untilMs: 2 * now() }]
    west.tell('db-sidecar-proxy', [['roots', names.localRoots, { ...rootsOf('', westDomain, westRoot), revoked }]])
  }
  const { signed } = west
  west.tell('db-sidecar-proxy', [['intentions', 'db', { sources: [source('job', 'allow', undefined, 'db')] }]])
  revoke(revokedBefore)
  await until(() => west.signed > signed)
  const [early, late] = [await callDb(scene, first), await callDb(scene, first)]
  await early.send(proofOf(early.socket, 'client', revokedBefore))
  await late.send(proofOf(late.socket, 'client', revokedLater))
  await nextCheck()
  passDays(t, 1.5)
  await until(() => early.session.isClosed)
  t.equal(await late.isOpen(), true, 'only the certificate that is not revoked extends its connection')
  revoke(revokedLater)
  await until(() => late.session.isClosed)
  t.pass('its later revocation closes the connection')
})

t.test("a peer's revocations apply to its own certificates, and to no others", async t => {
  const scene = await started(t)
  const { mint, west, eastRoot, westRoot } = scene
  const revoked = [{ partition: 'default', position: Number.MAX_VALUE, untilMs: 0 }]
  const tell = async (resources: Parameters<typeof west.tell>[1]) => {
    west.tell('db-sidecar-proxy', resources)
    await nextCheck().then(nextCheck)
  }
  const ofPartition = serviceId(eastDomain, 'east', 'web', 'shop')
  const shop = { ...eastOf(eastRoot), peer: 'shop', exportedPartition: 'shop' }
  const sources = [source('job', 'allow', undefined, 'db'), ...['partner-east', 'shop'].map(peer => source('web', 'allow', peer, 'db'))]
  await tell([
    ['self', 'db-sidecar-proxy', sidecarSelf('west', 'db', 'tcp', scene.dbApp.port, { inboundPeers: ['partner-east', 'shop'] })],
    ['roots', 'shop', shop],
    ['intentions', 'db', { sources }],
  ])
  const ofEast = await callDb(scene, await mint.leaf(eastRoot, { san: `URI:${webId}` }))
  const ofShop = await callDb(scene, await mint.leaf(eastRoot, { san: `URI:${ofPartition}` }), {
    servername: externalSni('db', 'shop', westDomain),
  })
  const local = await callDb(scene, await mint.leaf(westRoot, { san: `URI:${serviceId(westDomain, 'west', 'job')}` }))
  await tell([['roots', 'partner-east', { ...eastOf(eastRoot), revoked }]])
  await until(() => ofEast.session.isClosed)
  t.equal(await local.isOpen(), true, 'a local caller stays connected')
  t.equal(await ofShop.isOpen(), true, 'so does the caller of another peer with the same trust domain')
  await tell([['roots', 'shop', { ...shop, revoked }]])
  await t.resolves(
    until(() => ofShop.session.isClosed),
    'the list of that peer closes its connection',
  )
})

t.test('a refused proof is accepted once its root arrives, or else its session is drained before the expiry', async t => {
  const scene = await started(t)
  const { mint, west, eastRoot } = scene
  const [first, newRoot] = [await mint.leaf(eastRoot, { san: `URI:${webId}`, days: 1 }), await mint.root(eastDomain)]
  const [rotated, untrusted] = [await callDb(scene, first), await callDb(scene, first)]
  await rotated.send(proofOf(rotated.socket, 'client', await mint.leaf(newRoot, { san: `URI:${webId}` })))
  await untrusted.send(proofOf(untrusted.socket, 'client', await mint.leaf(await mint.root(eastDomain), { san: `URI:${webId}` })))
  await nextCheck()
  west.tell('db-sidecar-proxy', [['roots', 'partner-east', eastOf(eastRoot, newRoot)]])
  await nextCheck().then(nextCheck)
  passDays(t, 1 - 4 / 1440)
  await until(() => untrusted.session.leaving)
  passDays(t, 1.5)
  await until(() => untrusted.session.isClosed)
  t.strictSame({ isOpen: await rotated.isOpen(), isDrained: rotated.session.leaving }, { isOpen: true, isDrained: false })
})

t.test('a sidecar whose own certificate has expired extends no connection', async t => {
  const scene = await started(t)
  const leaf = (days: number) => scene.mint.leaf(scene.eastRoot, { san: `URI:${webId}`, days })
  const caller = await callDb(scene, await leaf(4))
  scene.west.ageMs = 1
  passDays(t, 3.5)
  await caller.send(proofOf(caller.socket, 'client', await leaf(10)))
  await nextCheck()
  passDays(t, 5)
  await until(() => caller.session.isClosed)
  t.pass("the connection closes with the caller's first certificate")
})

t.test('proofs are exchanged only by agreement, over TLS 1.3, and up to a size', async t => {
  const scene = await started(t)
  const web = await scene.mint.leaf(scene.eastRoot, { san: `URI:${webId}` })
  const [earlier, current, tls12] = [
    await callDb(scene, web, { offers: false }),
    await callDb(scene, web),
    await callDb(scene, web, { maxVersion: 'TLSv1.2' }),
  ]
  scene.west.root = await scene.mint.root(westDomain)
  scene.west.tell('db-sidecar-proxy', [['roots', names.localRoots, rootsOf('', westDomain, scene.west.root)]])
  await until(() => current.session.proofs.received !== undefined)
  // This session would close at a proof, as that of an earlier release does.
  t.equal(await earlier.isOpen(), true, 'a caller that has not offered gets no proof')
  t.equal(tls12.session.proofs.isAgreed, false, 'the sidecar makes no offer over TLS 1.2')
  earlier.socket.write(encode(frame.proof, 0, 0, proofOf(earlier.socket, 'client', web)))
  t.equal(await earlier.isOpen(), false, 'a proof without an offer closes the session')
  current.socket.write(encode(frame.proof, 0, 0, maxProofBytes + 1))
  t.equal(await current.isOpen(), false, 'so does the header of a proof that is too large')
})

for (const [what, { offers, isClosedAfterDays }] of Object.entries({
  'an evicted server, when its certificate expires': { offers: true, isClosedAfterDays: 1.5 },
  'a server without proofs, when both certificates have expired': { offers: false, isClosedAfterDays: 3.5 },
}))
  t.test(`a caller closes its connection to ${what}`, async t => {
    const { mint, east, web, westRoot } = await started(t)
    const { certPem: cert, keyPem: key } = await mint.leaf(westRoot, { san: `URI:${dbId}`, days: 1 })
    const server = createServer({ cert, key, ALPNProtocols: [tcpMuxProtocol] }, socket => {
      const session = new MuxSession(socket, {
        role: 'server',
        onStream: stream => stream.on('data', (chunk: Buffer) => stream.write(chunk)),
      })
      if (offers) session.proofs.offer()
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    t.teardown(() => void server.close())
    const { port } = server.address() as AddressInfo
    east.tell('web-sidecar-proxy', [['endpoints', 'db-endpoints', { endpoints: [endpointAt(port)] }]])
    await hasEndpoint(web, port)
    const connection = connectTcp(web.port('db?peer=west')!, '127.0.0.1')
    await echoes(connection)
    passDays(t, isClosedAfterDays - 1)
    await nextCheck()
    t.equal(await echoes(connection), true, 'it is open a day before')
    passDays(t, isClosedAfterDays)
    await nextCheck()
    t.equal(await echoes(connection), false, 'it is closed')
  })
