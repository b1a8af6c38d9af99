/** Which of several servers an agent connects to: not one that was replaced, and a remembered one only while the configured ones do not answer. */
import { once } from 'node:events'
import { request } from 'node:http'
import { createServer as createHttp2Server, type ServerHttp2Stream } from 'node:http2'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { createServer as createTlsServer } from 'node:tls'
import t, { type Test } from 'tap'
import { Connection, type ConnectionOptions } from '../../../../src/agent/client/link/connection.ts'
import type { ServerAddress } from '../../../../src/agent/client/link/dial.ts'
import { startNodePort, type NodePortOptions } from '../../../../src/agent/mesh/members/node-port.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { createLogger, silentLogger } from '../../../../src/lib/log.ts'
import { type Greeting, nodeProtocol } from '../../../../src/wire/cluster/node-link.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { startRelay } from '../../../support/network/relay.ts'
import { startSlowLink } from '../../../support/network/slow-link.ts'
import { eventually, within } from '../../../support/until.ts'
import { joinScene } from '../../mesh/members/join-scene.ts'
import { holdTimers } from '../../../support/timers.ts'

/** Servers of one cluster, as after a restore on another host. */
async function scene(t: Test) {
  const base = await joinScene(t)
  const { ca, tokens, joins } = base
  const identity = await joins('app-1', { token: (await tokens.create({})).text })
  const refused = () => Promise.reject(new Error('not asked'))
  const startServer = async (generation: number, port = 0, more: Partial<NodePortOptions> = {}) => {
    const log: string[] = []
    const server = await startNodePort({
      host: '127.0.0.1',
      port,
      datacenter: 'dc1',
      ca,
      join: refused,
      renew: refused,
      prove: () => ({ linkVersion: 1, datacenter: 'dc1', mac: '' }),
      calls: { '/generation': () => Promise.resolve(Buffer.from(String(generation))) },
      generation: () => Promise.resolve(generation),
      problemOf: () => undefined,
      nameOf: () => 'app-1',
      connected: () => ({ close() {} }),
      serve: tunnel => tunnel.destroy(),
      clock: systemClock,
      logger: createLogger({ stream: { write: (line: string) => void log.push(line) } }),
      ...more,
    })
    t.teardown(() => server.close())
    return { ...server, log, address: { host: '127.0.0.1', port: server.port } }
  }
  const connect = async (addresses: () => ServerAddress[], seen = 0, options: Partial<ConnectionOptions> = {}) => {
    const generations = { generation: seen, greeted: ({ generation }: Greeting) => void (generations.generation = generation) }
    const connection = new Connection({
      addresses,
      identity: () => identity,
      seen: generations,
      clock: systemClock,
      logger: silentLogger(),
      ...options,
    })
    t.teardown(() => connection.close())
    await connection.open()
    const answers = async () => (await connection.call('/generation', Buffer.alloc(0)).catch(() => '')).toString()
    return { connection, generations, answers }
  }
  return { ...base, startServer, connect }
}

t.test('an agent keeps the highest generation, refuses a server of a lower one and goes on to the next; both sides say so', async t => {
  const { startServer, connect } = await scene(t)
  const [old, next] = [await startServer(0), await startServer(7)]
  const { generations, answers } = await connect(() => [old.address, next.address], 5)
  t.equal(await answers(), '7', 'the server of the higher generation responds')
  t.equal(generations.generation, 7, 'the agent stores that generation')
  t.match(old.log.join(), /this server was replaced by another one, which was restored from its backup; stop it/)
  t.notMatch(next.log.join(), /replaced/)
})

t.test('a server that refuses the greeting is not used', async t => {
  const { ca, connect } = await scene(t)
  const { certPem: cert, privateKeyPem: key } = await ca.issueServerCertificate()
  const http2 = createHttp2Server()
  http2.on('stream', (stream: ServerHttp2Stream) => {
    stream.respond({ ':status': 400, 'error-code': 'unsupported' })
    stream.end('this server does not know the call')
  })
  const tls = createTlsServer({ cert, key, requestCert: true, rejectUnauthorized: false, ALPNProtocols: [nodeProtocol] }, socket =>
    http2.emit('connection', socket),
  )
  t.teardown(() => tls.close())
  await new Promise<void>(resolve => tls.listen(0, '127.0.0.1', resolve))
  const address = { host: '127.0.0.1', port: (tls.address() as AddressInfo).port }
  t.equal((await connect(() => [address])).connection.isUp, false)
})

t.test('an agent is cut off only if no server accepts a TCP connection', async t => {
  const { connect } = await scene(t)
  const busy = createServer(socket => socket.once('data', () => socket.destroy())).listen(0, '127.0.0.1')
  await once(busy, 'listening')
  const address = { host: '127.0.0.1', port: (busy.address() as AddressInfo).port }
  const { connection } = await connect(() => [address])
  t.equal(connection.isCutOff, false, 'a server that completes no handshake is reachable')
  busy.close()
  await t.resolves(
    eventually(async () => connection.isCutOff),
    'a closed port is not',
  )
})

t.test('an agent leaves a remembered server when a configured one answers', async t => {
  const { startServer, connect } = await scene(t)
  const [old, next] = [await startServer(0), await startServer(7)]
  let addresses: ServerAddress[] = [old.address]
  const { connection, answers } = await connect(() => addresses)
  t.equal(await answers(), '0')
  // As after a reload with another `retry_join`.
  addresses = [next.address, { ...old.address, isFallback: true }]
  await connection.leaveFallback()
  await eventually(async () => (await answers()) === '7')
})

t.test('after its server fell silent, an agent tries the others of its configuration first, though that server named none', async t => {
  const { startServer, connect } = await scene(t)
  const [vanished, other] = [await startServer(1), await startServer(2)]
  const relay = await startRelay(t, vanished.port)
  const clock = new FakeClock()
  const addresses = [{ host: '127.0.0.1', port: relay.port, isOneOfMany: true }, other.address]
  const { answers } = await connect(() => addresses, 0, { clock })
  t.equal(await answers(), '1')
  relay.silence()
  // A ping, its time limit, and the pause before the next attempt.
  for (const ms of [2000, 5000, 300]) await clock.advance(ms)
  await eventually(async () => (await answers()) === '2')
})

t.test('an agent does not wait for a server that takes connections and is silent while others answer', async t => {
  const { startServer, connect } = await scene(t)
  const frozen = createServer()
  await new Promise<void>(resolve => frozen.listen(0, '127.0.0.1', resolve))
  t.teardown(() => frozen.close())
  const taken = new Set<Socket>()
  frozen.on('connection', socket =>
    taken.add(
      socket
        .on('close', () => taken.delete(socket))
        .on('error', () => {})
        .resume(),
    ),
  )
  const live = (await startServer(7)).address
  const silent = { host: '127.0.0.1', port: (frozen.address() as AddressInfo).port }
  // No attempt times out.
  holdTimers(t, 2000)
  for (const isOneOfMany of [true, false]) {
    const { answers } = await within(
      'it connects',
      connect(() => [silent, live].map(each => ({ ...each, isOneOfMany })), 0, { random: () => 0 }),
    )
    t.equal(await answers(), '7')
    await eventually(() => taken.size === 0)
  }
  const fallback = connect(() => [silent, { ...live, isFallback: true }]).catch(() => {})
  await eventually(() => taken.size === 1)
  await new Promise(resolve => setTimeout(resolve, 1200))
  t.equal(taken.size, 1, 'a fallback is not tried yet')
  for (const each of taken) each.destroy()
  await fallback
})

t.test('an agent goes to a server with fewer nodes when it is told to, but not in the middle of a request', async t => {
  const { startServer, connect } = await scene(t)
  const [full, other] = [await startServer(1, 0, { shouldMove: () => true }), await startServer(2)]
  const clock = new FakeClock()
  let isBusy = true
  const many = [full, other].map(({ address }) => ({ ...address, isOneOfMany: true }))
  const { connection, answers } = await connect(() => many, 0, { clock, random: () => 0, isBusy: () => isBusy })
  t.equal(await answers(), '1')
  /** The agent greets its server once a minute. */
  const minute = async () => {
    for (let pings = 0; pings < 31; pings += 1) {
      const { lastHeardMs } = connection
      await clock.advance(2000)
      await eventually(() => connection.lastHeardMs !== lastHeardMs || !connection.isUp)
    }
  }
  await minute()
  t.equal(await answers(), '1')
  isBusy = false
  await minute()
  await eventually(async () => (await clock.advance(100), (await answers()) === '2'))
})

t.test('after its server ended, an agent tries each second for 15 s, and less often later', async t => {
  const { startServer, connect } = await scene(t)
  const server = await startServer(1)
  const clock = new FakeClock()
  let addresses = [server.address]
  let triedAt: number[] = []
  const { connection } = await connect(
    () => {
      triedAt.push(clock.monotonicMs())
      return addresses
    },
    0,
    { clock, random: () => 1 },
  )
  await clock.advance(2500)
  // Each attempt ends at once, without the network.
  addresses = []
  await server.close()
  await eventually(() => !connection.isUp)
  const lostMs = clock.monotonicMs()
  triedAt = []
  for (let passed = 0; passed < 40_000; passed += 100) await clock.advance(100)
  const tries = [...new Set(triedAt)].map(at => at - lostMs)
  const gaps = (from: number, to: number) => tries.flatMap((at, i) => (at > from && at <= to ? [at - (tries[i - 1] ?? 0)] : []))
  t.ok(Math.max(...gaps(0, 15_000)) <= 1000, tries.join(' '))
  t.equal(Math.max(...gaps(25_000, 40_000)), 5000, tries.join(' '))
})

t.test('a request through a tunnel that the server refuses fails with the reason of the server', async t => {
  const { startServer, connect } = await scene(t)
  const server = await startServer(0, 0, { problemOf: () => 'CERT_HAS_EXPIRED' })
  const { connection } = await connect(() => [server.address])
  for (const method of ['GET', 'PUT']) {
    const sent = request({ method, createConnection: () => connection.tunnel() }).end(method === 'PUT' ? Buffer.alloc(200_000) : '')
    await t.rejects(once(sent, 'response'), { message: 'the certificate of this agent is not accepted: CERT_HAS_EXPIRED' }, method)
  }
})

for (const way of ['up', 'down'] as const) {
  t.test(`a slow transfer ${way} the link outlasts the timeouts of pings and calls; a black-out does not`, async t => {
    const { startServer, connect } = await scene(t)
    const clock = new FakeClock(Date.now())
    const [large, none] = [Buffer.alloc(900_000), Buffer.alloc(0)]
    const server = await startServer(0, 0, { clock, calls: { '/large': () => Promise.resolve(way === 'down' ? large : none) } })
    const link = await startSlowLink(t, server.port)
    const { connection } = await connect(() => [{ host: '127.0.0.1', port: link.port }], 0, { clock })
    link.throttle()
    let outcome: unknown
    connection.call('/large', way === 'up' ? large : none, way === 'up' ? {} : { timeoutMs: 2500 }).then(
      () => (outcome = 'complete'),
      (error: unknown) => (outcome = error),
    )
    const isOver = () => outcome !== undefined
    while (!isOver()) {
      await link.pass(20_000)
      await clock.advance(500)
    }
    t.same(outcome, 'complete', 'the slow transfer completes')
    t.same(connection.isUp, true, 'the connection stays up')
    await clock.advance(10_000)
    t.notOk(connection.isUp)
  })
}

t.test('both sides give up a silent connection on which their writes are blocked', async t => {
  const { startServer, connect } = await scene(t)
  const clock = new FakeClock(Date.now())
  const large = Buffer.alloc(1024 * 1024)
  const waiting: ((body: Buffer) => void)[] = []
  const closed = new Set<string>()
  const server = await startServer(0, 0, {
    clock,
    calls: { '/large': () => new Promise(resolve => waiting.push(resolve)) },
    connected: () => ({ close: () => void closed.add('server') }),
  })
  const link = await startSlowLink(t, server.port)
  const { connection } = await connect(() => [{ host: '127.0.0.1', port: link.port }], 0, { clock })
  connection.onChange(() => closed.add('agent'))
  const call = (body: Buffer) => void connection.call('/large', body).catch(() => undefined)
  for (let i = 0; i < 4; i++) call(Buffer.alloc(0))
  await eventually(() => waiting.length === 4)
  link.block()
  for (const respond of waiting) {
    respond(large)
    call(large)
  }
  for (let second = 0; second < 20 && closed.size < 2; second++) {
    await link.pass(0)
    await clock.advance(1000)
  }
  t.same([...closed].sort(), ['agent', 'server'])
})
