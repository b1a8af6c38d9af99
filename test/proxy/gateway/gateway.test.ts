/** The gateway as a router of bytes: resets, half-close, failover, time limits, and what a change of the plan does to its tunnels. */
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import t, { type Test } from 'tap'
import { createLogger, parseLogLine, silentLogger } from '../../../src/lib/log.ts'
import { compile, resourceKey, type GatewayPlan, type Plan } from '../../../src/mesh/plan/plan.ts'
import { peeringServerName } from '../../../src/mesh/names/sni.ts'
import { names, type Endpoint, type Resource } from '../../../src/mesh/snapshot/snapshot.ts'
import { Gateway, type GatewayLimits } from '../../../src/proxy/gateway/gateway.ts'
import { ProxyMetrics } from '../../../src/proxy/telemetry/metrics.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLoopback } from '../../support/needs.ts'
import { apiSni, dbSni, endpointAt, gatewaySelf, until, westDomain } from '../../support/scenes/proxy-scene.ts'
import { Recorder } from '../../../src/proxy/telemetry/recorder.ts'

const withoutSecondAddress = await needsLoopback('127.0.0.2')

const serverSni = peeringServerName(gatewaySelf().datacenter, westDomain)

/** A ClientHello as Node sends it, for a name. */
function helloFor(servername: string): Promise<Buffer> {
  return new Promise(resolve => {
    const server = createServer(socket =>
      socket.once('data', (hello: Buffer) => {
        socket.destroy()
        server.close()
        resolve(hello)
      }),
    )
    server.listen(0, '127.0.0.1', () => {
      connectTls({ port: (server.address() as AddressInfo).port, host: '127.0.0.1', servername }).on('error', () => {})
    })
  })
}

/** An endpoint that hears everything and says only what a test says. */
async function endpoint(t: Test): Promise<{ port: number; sockets: Socket[]; server: Server; heard: () => Buffer }> {
  const sockets: Socket[] = []
  const chunks: Buffer[] = []
  const server = createServer({ allowHalfOpen: true }, socket => {
    sockets.push(socket)
    socket.on('error', () => {})
    socket.on('data', (chunk: Buffer) => chunks.push(chunk))
  })
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    server.close()
    for (const socket of sockets) socket.destroy()
  })
  return { port: (server.address() as AddressInfo).port, sockets, server, heard: () => Buffer.concat(chunks) }
}

async function start(t: Test, limits: Partial<GatewayLimits> = {}, logger = silentLogger()) {
  const metrics = new ProxyMetrics('gateway')
  const gateway = new Gateway({ metrics, recorder: new Recorder({ metrics, logger: silentLogger() }), logger, limits })
  t.teardown(() => gateway.close())
  let previous: Plan | undefined
  let version = 0
  /** Routes by SNI. */
  const route = async (routes: Record<string, Endpoint[]>, hasRequests = false) => {
    const resources = new Map<string, Resource>()
    const add = (resource: Omit<Resource, 'version'>) =>
      resources.set(resourceKey(resource), { ...resource, version: String(version++) } as Resource)
    add({ kind: 'self', name: 'gateway', value: gatewaySelf() })
    add({ kind: 'roots', name: names.localRoots, value: { trustDomain: westDomain, peer: '', exportedPartition: '', pems: [] } })
    for (const [sni, endpoints] of Object.entries(routes)) {
      if (sni === serverSni) add({ kind: 'server', name: sni, value: { sni, service: 'consul', peer: '', endpoints: sni } })
      else add({ kind: 'exported', name: sni, value: { sni, service: 'api', peer: 'partner-east', endpoints: sni, hasRequests } })
      add({ kind: 'endpoints', name: sni, value: { endpoints } })
    }
    previous = compile(resources, previous, version)
    await gateway.update(previous as GatewayPlan, () => {})
  }
  const dial = (localAddress = '127.0.0.1') =>
    new Promise<{ socket: Socket; heard: () => string; end: Promise<string> }>(resolve => {
      const socket = connect({ port: gateway.port('wan')!, host: '127.0.0.1', localAddress, allowHalfOpen: true })
      let text = ''
      let error = ''
      socket.on('data', (chunk: Buffer) => {
        text += chunk.toString()
      })
      socket.on('error', failure => {
        error = (failure as NodeJS.ErrnoException).code!
      })
      const end = new Promise<string>(done => socket.on('close', () => done(error)))
      // A reset may come before the client has noticed that it was accepted.
      for (const event of ['connect', 'close']) socket.once(event, () => resolve({ socket, heard: () => text, end }))
    })
  return { gateway, metrics, route, dial }
}

const open = (metrics: ProxyMetrics) => metrics.gauges.open.get('gateway')!()

t.test('bytes pass untouched, hello first, and each half closes by itself', async t => {
  const { route, dial, metrics } = await start(t)
  const target = await endpoint(t)
  await route({ [apiSni]: [endpointAt(target.port)] })
  const hello = await helloFor(apiSni)
  const client = await dial()
  for (const byte of hello.subarray(0, 20)) client.socket.write(Buffer.from([byte]))
  client.socket.write(hello.subarray(20))
  await until(() => target.heard().length === hello.length)
  t.strictSame(target.heard(), hello)
  client.socket.end('last words')
  await until(() => target.heard().toString('latin1').endsWith('last words'))
  const [socket] = target.sockets
  await until(() => socket!.readableEnded)
  socket!.write('an answer after the end')
  await until(() => client.heard() === 'an answer after the end')
  socket!.end()
  t.equal(await client.end, '')
  await until(() => open(metrics) === 0)
})

t.test('a reset of either side resets the other', async t => {
  const { route, dial } = await start(t)
  const target = await endpoint(t)
  await route({ [apiSni]: [endpointAt(target.port)] })
  const client = await dial()
  client.socket.write(await helloFor(apiSni))
  await until(() => target.sockets.length === 1)
  target.sockets[0]!.resetAndDestroy()
  t.equal(await client.end, 'ECONNRESET')
})

t.test('an address that cannot be reached is logged once', async t => {
  const said: string[] = []
  const { route, dial } = await start(t, {}, createLogger({ stream: { write: line => void said.push(parseLogLine(line)!.msg) } }))
  const [port] = await freePorts(1)
  await route({ [apiSni]: [endpointAt(port!)] })
  const hello = await helloFor(apiSni)
  for (const client of [await dial(), await dial()]) {
    client.socket.write(hello)
    await client.end
  }
  t.same(
    said.filter(each => each.startsWith('cannot reach')).map(each => each.split(';')[0]),
    [`cannot reach an instance of api at 127.0.0.1:${port} (ECONNREFUSED)`],
  )
})

t.test('a slow reader slows the sender down', async t => {
  const { route, dial } = await start(t)
  const target = await endpoint(t)
  await route({ [apiSni]: [endpointAt(target.port)] })
  const client = await dial()
  client.socket.write(await helloFor(apiSni))
  await until(() => target.sockets.length === 1)
  target.sockets[0]!.pause()
  const before = process.memoryUsage().arrayBuffers
  let accepted = 0
  const block = Buffer.alloc(1024 * 1024)
  for (let i = 0; i < 64; i += 1) {
    client.socket.write(block, () => {
      accepted += 1
    })
  }
  await new Promise(resolve => setTimeout(resolve, 300))
  t.ok(accepted < 32, `${accepted} of 64 MiB were taken from a client whose server does not read`)
  t.ok(process.memoryUsage().arrayBuffers - before < 200 * 1024 * 1024)
  target.sockets[0]!.resume()
  await until(() => accepted === 64)
  client.socket.destroy()
})

t.test('names are matched whatever their case, each to its own endpoints, healthy ones in turn', async t => {
  const { route, dial } = await start(t)
  const [one, two, other, ill] = [await endpoint(t), await endpoint(t), await endpoint(t), await endpoint(t)]
  await route({ [apiSni]: [endpointAt(one.port), endpointAt(two.port), endpointAt(ill.port, false)], [dbSni]: [endpointAt(other.port)] })
  const hello = await helloFor(apiSni.toUpperCase())
  for (let i = 0; i < 4; i += 1) (await dial()).socket.write(hello)
  await until(() => one.sockets.length + two.sockets.length === 4)
  t.strictSame(
    [one, two, other, ill].map(each => each.sockets.length),
    [2, 2, 0, 0],
  )
})

t.test('a new connection goes where the fewest are for the weight; one that has ended its half is not counted', async t => {
  const { route, dial } = await start(t)
  const targets = [await endpoint(t), await endpoint(t), await endpoint(t)]
  const counts = () => targets.map(each => each.sockets.length)
  const hello = await helloFor(apiSni)
  const clients: Socket[] = []
  const connectOne = async () => {
    const before = counts().reduce((sum, count) => sum + count, 0)
    const { socket } = await dial()
    clients.push(socket)
    socket.write(hello)
    await until(() => counts().reduce((sum, count) => sum + count, 0) > before)
  }
  const [a, b, c] = targets.map(each => endpointAt(each.port)) as [Endpoint, Endpoint, Endpoint]
  await route({ [apiSni]: [a] })
  for (let i = 0; i < 4; i += 1) await connectOne()
  await route({ [apiSni]: [a, b, { ...c, weight: 2 }] })
  for (let i = 0; i < 12; i += 1) await connectOne()
  t.strictSame(counts(), [4, 4, 8])
  // Two leave: one breaks off, one ends its half while the other side still has something to say.
  clients[0]!.destroy()
  clients[1]!.end()
  await until(() => targets[0]!.sockets.filter(socket => socket.destroyed || socket.readableEnded).length === 2)
  for (let i = 0; i < 2; i += 1) await connectOne()
  t.strictSame(counts(), [6, 4, 8])
  // What is unhealthy or has no weight gets none, however few it has.
  await route({ [apiSni]: [{ ...a, healthy: false }, { ...b, weight: 0 }, c] })
  await connectOne()
  t.strictSame(counts(), [6, 4, 9])
})

t.test('connections that come at once are counted while they are being opened, and go round where nobody stays', async t => {
  const { route, dial } = await start(t)
  const targets = [await endpoint(t), await endpoint(t), await endpoint(t), await endpoint(t)]
  const hello = await helloFor(apiSni)
  await route({ [apiSni]: targets.map(each => endpointAt(each.port)) })
  await Promise.all(Array.from({ length: 40 }, async () => (await dial()).socket.write(hello)))
  await until(() => targets.reduce((sum, each) => sum + each.sockets.length, 0) === 40)
  t.strictSame(
    targets.map(each => each.sockets.length),
    [10, 10, 10, 10],
  )
  for (let i = 0; i < 8; i += 1) {
    const { socket } = await dial()
    socket.write(hello)
    await until(() => targets.reduce((sum, each) => sum + each.sockets.length, 0) === 41 + i)
    socket.destroy()
    await until(() => targets.flatMap(each => each.sockets).filter(each => each.destroyed || each.readableEnded).length === i + 1)
  }
  t.strictSame(
    targets.map(each => each.sockets.length),
    [12, 12, 12, 12],
  )
})

t.test('an endpoint that cannot be reached is passed over; where none can, the client is reset', async t => {
  const { route, dial } = await start(t)
  const [dead, live] = [await endpoint(t), await endpoint(t)]
  await new Promise(resolve => dead.server.close(resolve))
  await route({ [apiSni]: [endpointAt(dead.port), endpointAt(live.port)], [dbSni]: [endpointAt(dead.port)] })
  const hello = await helloFor(apiSni)
  for (let i = 0; i < 4; i += 1) (await dial()).socket.write(hello)
  await until(() => live.sockets.length === 4)
  const client = await dial()
  client.socket.write(await helloFor(dbSni))
  t.equal(await client.end, 'ECONNRESET')
})

t.test('who does not finish a hello in time is reset, and so is who ends in the middle of it', async t => {
  const { route, dial, metrics } = await start(t, { peekMs: 100 })
  await route({ [apiSni]: [endpointAt(1)] })
  const hello = await helloFor(apiSni)
  const slow = await dial()
  slow.socket.write(hello.subarray(0, 50))
  t.equal(await slow.end, 'ECONNRESET')
  const half = await dial()
  half.socket.end(hello.subarray(0, 50))
  t.equal(await half.end, 'ECONNRESET')
  await until(() => open(metrics) === 0)
})

t.test('more connections than the limit are reset', async t => {
  const { route, dial } = await start(t, { maxConnections: 1 })
  await route({ [apiSni]: [endpointAt(1)] })
  await dial()
  t.equal(await (await dial()).end, 'ECONNRESET')
})

t.test('a full gateway evicts the unfinished handshakes of the address with the most', { skip: withoutSecondAddress }, async t => {
  const { route, dial } = await start(t, { maxConnections: 6 })
  const target = await endpoint(t)
  await route({ [apiSni]: [endpointAt(target.port)] })
  const hello = await helloFor(apiSni)
  const begin = async (address: string) => {
    const [at, client] = [target.sockets.length, await dial(address)]
    client.socket.write(hello)
    await until(() => target.sockets.length > at)
    const respond = (text: string) => (target.sockets[at]!.write(text), until(() => client.heard().endsWith(text)))
    return { ...client, respond }
  }
  const [established, slow, first] = [await begin('127.0.0.1'), await begin('127.0.0.2'), await begin('127.0.0.1')]
  await established.respond('\x17\x03\x03')
  for (let i = 0; i < 20; i += 1) await begin('127.0.0.1')
  t.equal(await first.end, 'ECONNRESET')
  for (const each of [established, slow]) await each.respond('still open')
})

t.test('a tunnel to an endpoint that is gone may be silent until the limit; one whose name alone is gone is closed at once', async t => {
  const { route, dial } = await start(t, { drainQuietMs: 20, drainLimitMs: 50, requestsLimitMs: 600 })
  const [one, two] = [await endpoint(t), await endpoint(t)]
  await route({ [apiSni]: [endpointAt(one.port)], [dbSni]: [endpointAt(two.port)] })
  const [api, db] = [await dial(), await dial()]
  api.socket.write(await helloFor(apiSni))
  db.socket.write(await helloFor(dbSni))
  await until(() => one.sockets.length === 1 && two.sockets.length === 1)
  const began = performance.now()
  await route({ [apiSni]: [endpointAt(two.port)] })
  t.equal(await Promise.race([db.end.then(() => 'db'), api.end.then(() => 'api')]), 'db')
  await api.end
  t.ok(performance.now() - began >= 590)
  const next = await dial()
  next.socket.write(await helloFor(apiSni))
  await until(() => two.sockets.length === 2)
})

t.test('a TCP tunnel whose export may have been removed gets the short limit', async t => {
  const { route, dial } = await start(t, { drainLimitMs: 50 })
  const one = await endpoint(t)
  await route({ [apiSni]: [endpointAt(one.port)] })
  const api = await dial()
  api.socket.write(await helloFor(apiSni))
  await until(() => one.heard().length > 0)
  await route({})
  t.equal(await api.end, 'ECONNRESET')
})

t.test('a tunnel with requests may be silent after its endpoint has left, until a limit of its own', async t => {
  const { route, dial } = await start(t, { drainQuietMs: 20, drainLimitMs: 50, requestsLimitMs: 600 })
  const [one, two] = [await endpoint(t), await endpoint(t)]
  await route({ [apiSni]: [endpointAt(one.port)] }, true)
  const api = await dial()
  api.socket.write(await helloFor(apiSni))
  await until(() => one.sockets.length === 1)
  const began = performance.now()
  await route({ [apiSni]: [endpointAt(two.port)] }, true)
  await api.end
  t.ok(performance.now() - began >= 590)
})

t.test('a stop does not wait for a peering stream', async t => {
  const { gateway, route, dial, metrics } = await start(t)
  const server = await endpoint(t)
  await route({ [serverSni]: [endpointAt(server.port)], [apiSni]: [endpointAt(server.port)] })
  const [stream, call] = [await dial(), await dial()]
  stream.socket.write(await helloFor(serverSni))
  call.socket.write(await helloFor(apiSni))
  await until(() => server.sockets.filter(each => each.bytesRead > 0).length === 2)
  gateway.drain()
  t.equal(open(metrics), 1, 'only the call counts')
  gateway.closePeeringStreams()
  t.equal(await stream.end, 'ECONNRESET', 'a sole gateway closes the stream before it deregisters')
})

t.test("a peer's stream to our servers is not cut when they are no longer reached through here: it is told so on that stream", async t => {
  const { route, dial } = await start(t, { drainQuietMs: 1000, drainLimitMs: 10_000 })
  const server = await endpoint(t)
  await route({ [serverSni]: [endpointAt(server.port)] })
  const peer = await dial()
  peer.socket.write(await helloFor(serverSni))
  await until(() => server.sockets.length === 1)
  await new Promise(resolve => setTimeout(resolve, 1200))
  await route({})
  await new Promise(resolve => setTimeout(resolve, 50))
  server.sockets[0]!.write('dial me there')
  await until(() => peer.heard() === 'dial me there')
  t.equal(await peer.end, 'ECONNRESET', 'once it is quiet it ends')
  const next = await dial()
  next.socket.write(await helloFor(serverSni))
  t.equal(await next.end, 'ECONNRESET', 'and nobody comes in any more')
})
