/** A pool of HTTP/2 connections: how many there are, which requests wait, and when a connection ends. */
import { EventEmitter, once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import t from 'tap'
import { RequestAttempts } from '../../../src/mesh/balance/request-attempts.ts'
import { Channel } from '../../../src/proxy/upstream/http2-channel.ts'
import { defaultHttp2Limits, upstreamChannelLimits, type ChannelLimits } from '../../../src/proxy/http2/limits.ts'
import { systemClock } from '../../../src/lib/clock.ts'
import { TimerWheel } from '../../../src/proxy/io/timer-wheel.ts'
import { ConnectionPool } from '../../../src/proxy/upstream/connection-pool.ts'
import { addressOf } from '../../../src/mesh/snapshot/snapshot.ts'
import { GatewayPool, type GatewayParts } from '../../../src/proxy/upstream/gateway-pool.ts'
import { alwaysHealthy, type EndpointHealth, type PoolDialer } from '../../../src/proxy/upstream/pool-roles.ts'
import { SiblingConnections } from '../../../src/proxy/upstream/sibling-connections.ts'
import type { PoolLimits } from '../../../src/proxy/upstream/pool-limits.ts'
import { errorCode } from '../../../src/proxy/http2/wire/frames.ts'
import type { Http2Stream, StreamOwner } from '../../../src/proxy/http2/wire/stream.ts'
import { endpointAt, until } from '../../support/scenes/proxy-scene.ts'
import { linkLimits } from '../../../src/proxy/link/timing.ts'
import { setLimits } from '../../support/limits.ts'
import { startRelay } from '../../support/network/relay.ts'
import { startApp } from './scene.ts'

type Pool = ConnectionPool<Channel, Socket>
type Limits = Partial<ChannelLimits & PoolLimits> & { wanted?: number; checkMs?: number; rebalance?: GatewayParts['rebalance'] }

function open(ports: number[], { wanted = 4, checkMs = 500, rebalance, ...limits }: Limits = {}) {
  const state = {
    dials: 0,
    down: false,
    silent: [] as boolean[],
    lost: [] as number[],
    sockets: [] as Socket[],
  }
  const endpoints = ports.map(port => endpointAt(port))
  let turn = 0
  const dialer: PoolDialer<Channel, Socket> = {
    pick: () => endpoints[turn++ % endpoints.length]!,
    dial: first =>
      new Promise(resolve => {
        state.dials += 1
        if (state.down) return resolve({ ok: false, failure: { reset: 'remote connection failure' } })
        const socket = connect({ port: first.port, host: '127.0.0.1', noDelay: true })
        state.sockets.push(socket)
        socket.once('error', () => resolve({ ok: false, failure: { reset: 'remote connection failure' } }))
        socket.once('connect', () => resolve({ ok: true, stream: socket, endpoint: first }))
      }),
    connection: (socket, facts) => new Channel(socket, facts, { ...upstreamChannelLimits, ...limits }, defaultHttp2Limits),
  }
  const health: EndpointHealth = {
    ...alwaysHealthy,
    stalled: endpoint => pool.isHeard(addressOf(endpoint)) || state.lost.push(endpoint.port),
    silent: (_, isSilent) => state.silent.push(isSilent),
  }
  const options = { limits, timers: new TimerWheel(systemClock, checkMs), health }
  const parts = rebalance && { gateways: () => undefined, staysWarm: () => true, siblings: new SiblingConnections(), rebalance }
  const pool: Pool = parts ? new GatewayPool(dialer, parts, options) : new ConnectionPool(dialer, options)
  pool.setKey('first')
  pool.setMinConnections(wanted)
  return { pool, state }
}

async function take(pool: Pool): Promise<Channel> {
  const got = await pool.acquire(new RequestAttempts())
  if (!(got instanceof Channel)) throw new Error(got.reset)
  return got
}

/** Says `response` and `close`. */
class Request extends EventEmitter implements StreamOwner {
  code: number | undefined
  readonly stream: Http2Stream
  readonly #channel: Channel

  constructor(channel: Channel) {
    super()
    this.#channel = channel
    const fields = [':method', 'GET', ':scheme', 'http', ':authority', 'api', ':path', '/']
    this.stream = channel.session.request(fields, undefined, true, this)!
  }

  headers(): void {
    this.emit('response')
  }

  data(bytes: Buffer): void {
    this.stream.consumed(bytes.length)
  }

  sent(): void {}

  closed(code: number): void {
    this.code = code
    this.#channel.release()
    this.emit('close')
  }
}

t.test('streams spread over a few connections, and no further', async t => {
  const app = await startApp(stream => stream.respond({ ':status': 200 }))
  const { pool, state } = open([app.port], { wanted: 3 })
  t.teardown(() => {
    pool.close()
    app.close()
  })
  const taken: Channel[] = []
  for (let i = 0; i < 30; i += 1) {
    taken.push(await take(pool))
    await new Promise(resolve => setTimeout(resolve, 2))
  }
  t.equal(state.dials, 3)
  t.equal(new Set(taken).size, 3)
})

t.test('where all that are open lead to no app another one is opened, and they are used where that cannot be', async t => {
  const app = await startApp(stream => stream.respond({ ':status': 200 }))
  const { pool, state } = open([app.port], { wanted: 2 })
  t.teardown(() => {
    pool.close()
    app.close()
  })
  const [first, ...all] = await Promise.all([take(pool), take(pool), take(pool)])
  t.same([first.appUnreached(), first.appUnreached()], [true, false], 'it is news once')
  for (const each of [first, ...all]) each.release()
  const second = await take(pool)
  t.not(second, first)
  t.equal(state.dials, 2)
  second.appUnreached()
  const third = await take(pool)
  t.ok(third === first || third === second, 'there are no more than may be')
  const failing = open([app.port])
  t.teardown(() => failing.pool.close())
  const only = await take(failing.pool)
  only.appUnreached()
  only.release()
  failing.state.down = true
  t.equal(await take(failing.pool), only)
})

t.test("the server's limit on streams is kept: whoever finds no room waits, first come first served, and some not at all", async t => {
  const app = await startApp(stream => stream.respond({ ':status': 200 }), { settings: { maxConcurrentStreams: 2 } })
  const { pool } = open([app.port], { wanted: 1, maxConnections: 1, maxWaiting: 2 })
  t.teardown(() => {
    pool.close()
    app.close()
  })
  const first = await take(pool)
  const request = new Request(first)
  await once(request, 'response')
  t.ok(new Request(await take(pool)).stream)
  const gone = new RequestAttempts()
  const order: string[] = []
  const given = pool.acquire(gone)
  const waiting = Promise.resolve(pool.acquire(new RequestAttempts())).then(got => {
    order.push('second')
    return got
  })
  t.strictSame(pool.acquire(new RequestAttempts()), { reset: 'overflow' })
  gone.end({ source: 'downstream', reason: 'client-abort', grpcStatus: -1 })
  const later = Promise.resolve(pool.acquire(new RequestAttempts())).then(() => order.push('third'))
  request.stream.reset(errorCode.cancel)
  t.equal(await waiting, first)
  t.strictSame(order, ['second'], 'who went away is passed over')
  void given
  void later
})

t.test('a server that ends a connection gets no more streams on it', async t => {
  const app = await startApp(stream => {
    stream.respond({ ':status': 200 })
    stream.session!.close()
    setTimeout(() => stream.end('x'), 50)
  })
  const { pool, state } = open([app.port], { wanted: 1 })
  t.teardown(() => {
    pool.close()
    app.close()
  })
  const first = await take(pool)
  const request = new Request(first)
  await until(() => first.session.closing)
  const second = await take(pool)
  t.not(second, first)
  t.equal(state.dials, 2)
  second.release()
  await until(() => request.code !== undefined)
  t.equal(request.code, 0, 'what was under way ended well')
})

t.test('another key, old age and idleness end a connection with its last stream', async t => {
  const app = await startApp(stream => stream.respond({ ':status': 200 }))
  t.teardown(() => app.close())
  for (const [what, limits] of [
    ['key', {}],
    ['age', { maxAgeMs: 50, checkMs: 10 }],
  ] as const) {
    const { pool } = open([app.port], { wanted: 1, ...limits })
    const first = await take(pool)
    const request = new Request(first)
    await once(request, 'response')
    if (what === 'key') {
      pool.setKey('second')
      const next = await take(pool)
      t.equal(next, first, 'it is used until its successor is open')
      next.release()
    }
    await until(() => first.session.closing)
    t.notOk(request.stream.isClosed, `${what}: the stream goes on`)
    t.not(await take(pool), first)
    request.stream.reset(errorCode.cancel)
    await until(() => first.session.isClosed)
    pool.close()
  }
  const { pool, state } = open([app.port], { wanted: 1, idleMultiplexedMs: 30, checkMs: 10 })
  const first = await take(pool)
  first.release()
  await until(() => state.sockets[0]!.destroyed)
  t.ok(first.session.isClosed)
  pool.close()
})

t.test('all streams of a connection can be held up without holding up the connection', async t => {
  t.ok(upstreamChannelLimits.maxStreams * defaultHttp2Limits.streamWindowBytes <= defaultHttp2Limits.heldBytes)
})

t.test('a connection that has ended here ends, also where its server does not end its side', async t => {
  const server = createServer({ allowHalfOpen: true }, socket => socket.on('error', () => {}).resume())
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  const { pool, state } = open([(server.address() as AddressInfo).port], { idleMultiplexedMs: 30, checkMs: 10, farewellMs: 10 })
  t.teardown(() => {
    pool.close()
    server.close()
  })
  const channel = await take(pool)
  channel.release()
  await until(() => state.sockets[0]!.destroyed)
  t.ok(channel.session.isClosed)
})

t.test('a server that is gone without a word is found out', async t => {
  const sockets = new Set<Socket>()
  const mute = createServer(socket => {
    sockets.add(socket)
    socket.resume()
  })
  await new Promise<void>(resolve => mute.listen(0, '127.0.0.1', resolve))
  const { port } = mute.address() as AddressInfo
  setLimits(t, linkLimits, { stalledAfterMs: 30, outageToleranceMs: 30 })
  const { pool, state } = open([port], { checkMs: 30 })
  t.teardown(() => {
    pool.close()
    mute.close()
    for (const socket of sockets) socket.destroy()
  })
  const channel = await take(pool)
  const request = new Request(channel)
  await until(() => request.stream.isClosed)
  t.strictSame(state.lost, [port])
})

t.test('a server that goes silent is doubted before it is given up, and one that only takes its time is not', async t => {
  const app = await startApp(() => {})
  t.teardown(() => app.close())
  const way = await startRelay(t, app.port)
  const { pool, state } = open([way.port], { wanted: 1, checkMs: 100 })
  setLimits(t, linkLimits, { outageToleranceMs: 100 })
  t.teardown(() => pool.close())
  const request = new Request(await take(pool))
  await new Promise(resolve => setTimeout(resolve, 3000))
  t.equal(request.stream.isClosed, false, 'the slow request stays open')
  t.strictSame(state.lost, [], 'its server is not reported as lost')
  state.silent.length = 0
  way.silence()
  await until(() => state.silent.length > 0)
  t.strictSame(state.silent, [true], 'the server is reported as silent')
  t.equal(request.stream.isClosed, false, 'the request still stays open')
  t.strictSame(state.lost, [], 'the server is not reported as lost yet')
  await until(() => request.stream.isClosed)
  t.strictSame(state.silent, [true, false], 'the report of silence ends with the connection')
  t.strictSame(state.lost, [way.port], 'the server is reported as lost')
})

t.test('requests that come one at a time go round the connections that are open', async t => {
  const app = await startApp(() => {})
  t.teardown(() => app.close())
  const { pool, state } = open([app.port], { wanted: 3 })
  t.teardown(() => pool.close())
  await until(async () => {
    ;(await take(pool)).release()
    return state.dials === 3
  })
  await until(async () => {
    const used: Channel[] = []
    for (let i = 0; i < 6; i += 1) {
      used.push(await take(pool))
      used.at(-1)!.release()
    }
    return new Set(used).size === 3 && used.slice(0, 3).every((channel, i) => channel === used[i + 3])
  })
})

t.test('connections that are due are replaced one after another, each once, and their streams go on', async t => {
  const app = await startApp(stream => stream.respond({ ':status': 200 }))
  t.teardown(() => app.close())
  for (const wanted of [1, 3]) {
    const rebalance = { beforeMs: 0, lost() {} }
    const { pool, state } = open([app.port], { wanted, checkMs: 10, leavingMs: 10, rebalance })
    const requests: Request[] = []
    while (state.dials < wanted || requests.length < wanted) {
      requests.push(new Request(await take(pool)))
      await once(requests.at(-1)!, 'response')
    }
    rebalance.beforeMs = performance.now()
    const ask = async () => (await take(pool)).release()
    await until(async () => (await ask(), state.dials === 2 * wanted))
    for (let i = 0; i < 10; i += 1) {
      await new Promise(resolve => setTimeout(resolve, 10))
      await ask()
    }
    t.equal(state.dials, 2 * wanted, 'each connection is replaced once')
    t.equal(requests.filter(({ stream }) => stream.isClosed).length, 0, 'no open stream is closed')
    for (const { stream } of requests) stream.reset(errorCode.cancel)
    await until(() => state.sockets.filter(({ destroyed }) => !destroyed).length === wanted)
    pool.close()
  }
})

t.test('where nobody can be reached, everybody who waits is told', async t => {
  const { pool } = open([1])
  const got = await Promise.all(Array.from({ length: 5 }, async () => pool.acquire(new RequestAttempts())))
  t.strictSame(
    got,
    Array.from({ length: 5 }, () => ({ reset: 'remote connection failure' })),
  )
  pool.close()
})
