// What a reverse session opens to a peer, and what it does not.
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { connect, createServer, type TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { externalSni, peeringServerName } from '../../../../src/mesh/names/sni.ts'
import { meshGatewayId, serviceId } from '../../../../src/mesh/names/spiffe.ts'
import { reverseServerName, sessionProtocol } from '../../../../src/proxy/gateway/reverse/handshake.ts'
import { reverseLimits, sessionLimits } from '../../../../src/proxy/gateway/reverse/limits.ts'
import { linkLimits, linkProfiles } from '../../../../src/proxy/link/timing.ts'
import { asDuplex } from '../../../../src/proxy/mux/as-duplex.ts'
import { flag, frame, headerBytes, writeHeader } from '../../../../src/proxy/mux/frames.ts'
import { MuxSession } from '../../../../src/proxy/mux/session.ts'
import {
  apiId,
  apiInternalSni,
  apiSni,
  call,
  dbSni,
  eastDomain,
  endpointAt,
  metricOf,
  until,
  webId,
  westDomain,
  westGatewayId,
} from '../../../support/scenes/proxy-scene.ts'
import { patienceMs } from '../../../support/until.ts'
import { eastGatewayId, northDomain, startReverse } from './scene.ts'

type Scene = Awaited<ReturnType<typeof startReverse>>

/** Takes the place of the gateway of east. Resolves with the sessions that west dials there. */
async function asEast(t: Test, scene: Scene, uri = eastGatewayId, root = scene.eastRoot) {
  const { certPem: cert, keyPem: key } = await scene.mint.leaf(root, { san: `URI:${uri}` })
  const sockets: TLSSocket[] = []
  const server = createServer({ cert, key, ALPNProtocols: [sessionProtocol] }, socket => sockets.push(socket.on('error', () => {})))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => {
    server.close()
    for (const socket of sockets) socket.destroy()
  })
  scene.dial((server.address() as AddressInfo).port)
  return { server, sockets }
}

/** A TLS connection of `web` over a stream: who has answered, or undefined if the stream was reset. */
async function reach(scene: Scene, session: MuxSession, servername: string): Promise<TLSSocket | undefined> {
  const { certPem: cert, keyPem: key } = await scene.mint.leaf(scene.eastRoot, { san: `URI:${webId}` })
  const socket = connect({ socket: asDuplex(session.open()!), servername, cert, key, rejectUnauthorized: false })
  return new Promise(resolve =>
    socket
      .on('secureConnect', () => resolve(socket))
      .on('error', () => {})
      .on('close', () => resolve(undefined)),
  )
}

function opening(count: number): Buffer {
  const frames = Buffer.alloc(count * headerBytes)
  for (let i = 0; i < count; i++) writeHeader(frames, i * headerBytes, frame.window, flag.syn, 2 * i + 1, 0)
  return frames
}

t.test('a peer that sends other server names reaches only what is exported to it', async t => {
  const scene = await startReverse(t)
  const [ofNorth, server] = [externalSni('api', 'north', westDomain), peeringServerName('west', westDomain)]
  scene.west.tell('gateway', [
    ['exported', ofNorth, { sni: ofNorth, service: 'api', peer: 'north', endpoints: 'api' }],
    ['server', server, { sni: server, service: 'consul', peer: '', endpoints: 'api' }],
    ['endpoints', 'api', { endpoints: [endpointAt(scene.api.port('public')!)] }],
  ])
  const { sockets } = await asEast(t, scene)
  await until(() => sockets.length > 0)
  const session = new MuxSession(sockets[0]!, { role: 'client' })
  const nested = reverseServerName({ gateway: 'abc', number: 1, replaces: 0 }, westDomain)
  const answers: (string | undefined)[] = []
  for (const name of [apiSni, apiInternalSni, ofNorth, server, nested, externalSni('secret', 'partner-east', westDomain)])
    answers.push((await reach(scene, session, name))?.getPeerX509Certificate()?.subjectAltName)
  t.same(answers, [`URI:${apiId}`, undefined, undefined, undefined, undefined, undefined])
})

t.test('a peer that claims the trust domain of another peer gets no session, and neither does a service', async t => {
  const scene = await startReverse(t)
  const { mint, northRoot, westRoot } = scene
  const impostors = [
    await mint.leaf(northRoot, { san: `URI:${westGatewayId}` }),
    await mint.leaf(westRoot, { san: `URI:${serviceId(westDomain, 'west', 'api')}` }),
    await mint.leaf(scene.eastRoot, { san: `URI:${eastGatewayId}` }),
    await mint.leaf(await mint.root(westDomain), { san: `URI:${westGatewayId}` }),
  ]
  for (const leaf of impostors) {
    const socket = (await scene.session(leaf)).resume()
    await until(() => socket.destroyed)
  }
  const north = await scene.session(await mint.leaf(northRoot, { san: `URI:${meshGatewayId(northDomain, 'north')}` }))
  await until(async () => (await scene.sessions('north')) === 1)
  t.equal(await scene.sessions('west'), 0)
  t.equal((await call(scene.web.port('api?peer=west')!, '/')).status, 503)
  t.ok(north.bytesRead < 100 * headerBytes, 'north has got no call that was meant for west')
})

t.test('a gateway dials no session to whoever only has the address of the peer', async t => {
  const scene = await startReverse(t)
  for (const [uri, root] of [
    [eastGatewayId, scene.northRoot],
    [serviceId(eastDomain, 'east', 'web'), scene.eastRoot],
  ] as const) {
    const { server } = await asEast(t, scene, uri, root)
    for (let i = 0; i < 6; i++) await once(server, 'connection')
    t.equal(await metricOf(scene.gateway, 'isthmus_proxy_reverse_sessions'), 0, uri)
  }
})

t.test('a peer that opens 100,000 streams loses its session, and leaves nothing behind', async t => {
  const scene = await startReverse(t)
  const { sockets } = await asEast(t, scene)
  await until(() => sockets.length === 4)
  const flooding = [...sockets]
  const accepted = () => metricOf(scene.gateway, 'isthmus_proxy_connections_total')
  const before = await accepted()
  for (const socket of flooding) socket.resume().write(opening(100_000))
  await until(() => flooding.every(socket => socket.destroyed))
  const taken = (await accepted()) - before
  t.ok(taken > 0 && taken <= flooding.length * sessionLimits.maxStreams!, `${taken} of 400,000 were taken`)
  await until(async () => (await metricOf(scene.gateway, 'isthmus_proxy_connections_open')) === 0)
  scene.dial()
  t.equal((await call(scene.web.port('api?peer=west')!, '/')).status, 200)
})

t.test('the side that has dialled may open no stream', async t => {
  const scene = await startReverse(t)
  const socket = await scene.session(await scene.mint.leaf(scene.westRoot, { san: `URI:${westGatewayId}` }))
  await until(async () => (await scene.sessions()) === 1)
  socket.resume().write(opening(100_000))
  await until(() => socket.destroyed)
  t.equal(await scene.sessions(), 0)
})

t.test('a peer has a limit on its sessions', async t => {
  const before = reverseLimits.sessionsPerPeer
  reverseLimits.sessionsPerPeer = 6
  t.teardown(() => (reverseLimits.sessionsPerPeer = before))
  const scene = await startReverse(t)
  const leaf = await scene.mint.leaf(scene.westRoot, { san: `URI:${westGatewayId}` })
  const sockets: TLSSocket[] = []
  for (let i = 1; i <= 10; i++) sockets.push((await scene.session(leaf, i)).resume())
  await until(() => sockets.filter(socket => socket.destroyed).length === 4)
  t.equal(await scene.sessions(), 6)
})

t.test('a peer that never reads stops the app that sends to it, and its session is given up', async t => {
  const scene = await startReverse(t)
  const { sockets } = await asEast(t, scene)
  await until(() => sockets.length === 4)
  const session = new MuxSession(sockets[0]!, { role: 'client', profile: { ...linkProfiles.sidecar, openPingMs: Infinity } })
  await reach(scene, session, dbSni)
  await until(() => scene.dbApp.sockets.size === 1)
  const [app] = scene.dbApp.sockets
  // The largest window, and then not a byte is read.
  const window = Buffer.alloc(headerBytes)
  writeHeader(window, 0, frame.window, 0, 1, 0xf000_0000)
  sockets[0]!.pause().write(window)
  let sent = 0
  const piece = Buffer.alloc(65_536)
  const send = () => {
    do sent += piece.length
    while (app!.write(piece) && sent < 2 ** 30)
  }
  app!.on('drain', send)
  send()
  await until(() => app!.destroyed, 2 * linkLimits.outageToleranceMs + patienceMs)
  t.ok(sent < 64 * 2 ** 20, `the app could send ${Math.round(sent / 2 ** 20)} MiB, which the buffers of three connections hold`)
})
