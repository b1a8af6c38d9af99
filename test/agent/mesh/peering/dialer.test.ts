/** When and where a dialer reconnects, depending on how the stream ended. */
import { Metadata, Server, ServerCredentials, status, type ServerDuplexStream } from '@grpc/grpc-js'
import { createServer, type AddressInfo, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { Dialer } from '../../../../src/agent/mesh/peering/dialer.ts'
import type { StreamHandler } from '../../../../src/agent/mesh/peering/driver.ts'
import { OutageLog } from '../../../../src/agent/mesh/peering/outage-log.ts'
import { grpcTransport, type Target } from '../../../../src/agent/mesh/peering/transport.ts'
import { systemClock, type Clock } from '../../../../src/lib/clock.ts'
import { silentLogger, type Logger } from '../../../../src/lib/log.ts'
import type { ReplicationMessage } from '../../../../src/wire/gen/peerstream.ts'
import { heartbeat, peerStreamService, terminated } from '../../../../src/wire/peering/peer-stream.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { until } from './cluster.ts'
import { holdTimers } from '../../../support/timers.ts'

type Call = ServerDuplexStream<ReplicationMessage, ReplicationMessage>

/** An acceptor that hands every stream to the test. */
async function acceptor(t: Test, serve: (call: Call, nth: number) => void) {
  const server = new Server()
  const times: number[] = []
  const authorities: string[] = []
  server.addService(peerStreamService, {
    exchangeSecret: () => undefined,
    streamResources: (call: Call) => {
      times.push(performance.now())
      authorities.push(call.getHost())
      call.on('error', () => undefined)
      serve(call, times.length)
    },
  })
  const port = await new Promise<number>((resolve, reject) =>
    server.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (error, bound) => (error ? reject(error) : resolve(bound))),
  )
  t.teardown(() => server.forceShutdown())
  const target: Target = { address: `127.0.0.1:${port}`, serverName: 'server.x.peering.y', caPems: [] }
  return { target, times, authorities }
}

function dialer(
  t: Test,
  targets: () => Target[],
  onStream: (link: Parameters<ConstructorParameters<typeof Dialer>[0]['begin']>[0]) => Partial<StreamHandler> = () => ({}),
  clock: Clock = systemClock,
  logger = silentLogger(),
) {
  const made = new Dialer({
    transport: grpcTransport,
    clock,
    random: Math.random,
    logger,
    peer: 'p',
    term: { holds: true },
    targets,
    begin: link => ({
      open: () => link.send(heartbeat, () => undefined),
      receive: () => undefined,
      ended: () => undefined,
      ...onStream(link),
    }),
  })
  t.teardown(() => made.stop({ cancel: true }))
  made.start()
  return made
}

const fail = (call: Call, code: status, details = '') => call.emit('error', { code, details, metadata: new Metadata() })

/** A clock that records the waits between attempts. Timeouts and other long waits are left out. */
function recordWaits(): { clock: Clock; waits: number[] } {
  const waits: number[] = []
  const after: Clock['after'] = (ms, callback) => {
    if (ms < 3000) waits.push(ms)
    return systemClock.after(ms, callback)
  }
  return { clock: { ...systemClock, after }, waits }
}

void t.test('FAILED_PRECONDITION is tried again at once, at the next address', async t => {
  const follower = await acceptor(t, call => fail(call, status.FAILED_PRECONDITION, 'cannot establish a peering stream on a follower node'))
  const leader = await acceptor(t, call => call.write(heartbeat))
  const { clock, waits } = recordWaits()
  dialer(t, () => [follower.target, leader.target], undefined, clock)
  await until(() => leader.times.length === 1)
  t.ok(waits[0]! <= 10, waits.join())
  t.equal(follower.times.length, 1)
})

void t.test('other ends are tried again after growing waits', async t => {
  const { target, times } = await acceptor(t, call => fail(call, status.PERMISSION_DENIED))
  const { clock, waits } = recordWaits()
  dialer(t, () => [target], undefined, clock)
  await until(() => times.length >= 3)
  const [first, second] = waits
  t.ok(first! >= 150 && first! <= 300 && second! >= 300 && second! <= 600, waits.join())
})

void t.test('a stream that lived makes the next wait short again', async t => {
  const { target, times } = await acceptor(t, (call, nth) => {
    if (nth < 3) fail(call, status.UNKNOWN)
    else {
      call.write(heartbeat)
      setTimeout(() => call.end(), 20)
    }
  })
  const { clock, waits } = recordWaits()
  dialer(t, () => [target], undefined, clock)
  await until(() => times.length >= 5)
  t.ok(waits[2]! <= 300 && waits[3]! <= 300, waits.join())
})

void t.test('who is told that the peering is gone does not come back soon', async t => {
  for (const [code, text] of [
    [status.ABORTED, 'peering is marked as deleted: x'],
    [status.INVALID_ARGUMENT, 'initial subscription for unknown PeerID: x'],
  ] as const) {
    const { target, times } = await acceptor(t, call => fail(call, code, text))
    dialer(t, () => [target])
    await until(() => times.length === 1)
    await new Promise(resolve => setTimeout(resolve, 700))
    t.equal(times.length, 1, text)
  }
})

void t.test('it sends the server name as authority', async t => {
  const { target, authorities } = await acceptor(t, call => call.write(heartbeat))
  dialer(t, () => [target])
  await until(() => authorities.length === 1)
  t.same(authorities, ['server.x.peering.y'])
})

void t.test('Terminated and the end of the half leave together', async t => {
  // No timer sends the end.
  holdTimers(t, 20)
  const heard: string[] = []
  const { target } = await acceptor(t, call => {
    call.on('data', (message: ReplicationMessage) => {
      heard.push(message.Payload!.$case)
    })
    call.on('end', () => {
      heard.push('end')
      call.end()
    })
  })
  dialer(
    t,
    () => [target],
    link => ({
      open: () => {
        link.send(terminated, () => undefined)
        link.halfClose()
      },
    }),
  )
  await until(() => heard.includes('end'))
  t.same(heard, ['terminated', 'end'])
})

void t.test('stopping ends the stream and the dialling', async t => {
  const { target, times } = await acceptor(t, call => call.write(heartbeat))
  let ended = 0
  const made = dialer(
    t,
    () => [target],
    () => ({ ended: () => (ended += 1) }),
  )
  await until(() => times.length === 1)
  await made.stop({ cancel: true })
  t.equal(ended, 1)
  await new Promise(resolve => setTimeout(resolve, 600))
  t.equal(times.length, 1)
})

void t.test('an address that takes the connection and says nothing is left for the next', async t => {
  const silent: Socket[] = []
  const hole = createServer(socket => silent.push(socket.on('error', () => undefined)))
  await new Promise<void>(resolve => hole.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    for (const socket of silent) socket.destroy()
    return new Promise(resolve => hole.close(resolve))
  })
  const { target, times } = await acceptor(t, call => call.write(heartbeat))
  const dead: Target = { ...target, address: `127.0.0.1:${(hole.address() as AddressInfo).port}` }
  const clock = new FakeClock()
  const ends: string[] = []
  dialer(
    t,
    () => [dead, target],
    () => ({ ended: error => void ends.push(error?.message ?? '') }),
    clock,
  )
  await until(() => silent.length === 1)
  await clock.advance(2900)
  t.equal(times.length, 0)
  await clock.advance(200)
  await until(() => ends.length === 1)
  await clock.advance(1000)
  await until(() => times.length === 1)
  t.same(ends, ['no answer within 3 s'])
})

void t.test('after an outage, a server that has accepted the connection gets a minute to answer', async t => {
  const { target, times } = await acceptor(t, () => undefined)
  const clock = new FakeClock()
  const ends: string[] = []
  dialer(
    t,
    () => [target],
    () => ({ ended: error => void ends.push(error?.message ?? '') }),
    clock,
  )
  for (const attempt of [1, 2, 3]) {
    await until(() => times.length === attempt)
    await until(() => clock.advance(1000).then(() => ends.length === attempt))
    await clock.advance(2000)
  }
  t.same(ends, ['no answer within 10 s', 'no answer within 10 s', 'no answer within 60 s'])
})

void t.test('with other addresses the first of them is dialled first', async t => {
  const first = await acceptor(t, call => fail(call, status.FAILED_PRECONDITION))
  const second = await acceptor(t, call => fail(call, status.FAILED_PRECONDITION))
  let known = [first.target]
  dialer(
    t,
    () => known,
    () => {
      // By the attempt count alone, the first acceptor would be next again.
      known = [second.target, first.target]
      return {}
    },
  )
  await until(() => second.times.length === 1)
  t.equal(first.times.length, 1)
})

void t.test('without an address it waits for one', async t => {
  const { target, times } = await acceptor(t, call => call.write(heartbeat))
  let known: Target[] = []
  dialer(t, () => known)
  known = [target]
  await until(() => times.length === 1)
})

void t.test('when the peer gives another address the stream moves there, and back if that one does not answer', async t => {
  const first = await acceptor(t, call => call.write(heartbeat))
  const second = await acceptor(t, call => call.write(heartbeat))
  const clock = new FakeClock()
  let known: Target[] = [first.target]
  let answers = 0
  const made = dialer(
    t,
    () => known,
    () => ({ receive: () => void (answers += 1) }),
    clock,
  )
  /** Waits for a working stream, and advances the dialer's clock until then. */
  const answer = (nth: number) =>
    until(async () => {
      await clock.advance(20)
      return answers === nth
    })
  const dials = () => [first.times.length, second.times.length]
  await answer(1)
  known = [second.target, { ...first.target, former: true }]
  made.readdress()
  await clock.advance(29_000)
  t.same(dials(), [1, 0], 'the first state is exchanged before')
  await clock.advance(1000)
  await answer(2)
  t.same(dials(), [1, 1])
  known = [
    { ...second.target, address: '127.0.0.1:1' },
    { ...second.target, former: true },
  ]
  made.readdress()
  await clock.advance(30_000)
  await answer(3)
  t.same(dials(), [1, 2])
})

void t.test('an outage is logged with each cause once, and once more when the peer is back', async t => {
  const clock = new FakeClock()
  const lines: unknown[] = []
  const log = (level: string) => (facts: object, text: string) => lines.push([level, text, facts])
  const logger = { info: log('info'), debug: () => undefined } as unknown as Logger
  const outage = new OutageLog({ logger, clock, peer: 'west' })
  const unreachable = (at: string) => ({ code: 14, message: `No connection established. Last error: connect ECONNREFUSED (${at})` })
  outage.over('a:1')
  for (let i = 0; i < 42; i++) {
    outage.ended('a:1', unreachable(`2026-12-18T10:00:${i}Z`))
    outage.ended('b:1', { code: 4, message: 'no answer within 10 s' })
    await clock.advance(1000)
  }
  outage.ended('a:1', { code: 7, message: 'invalid peering stream secret' })
  await clock.advance(18_000)
  outage.over('a:1')
  outage.over('a:1')
  outage.ended('a:1', unreachable('2026-12-18T11:00:00Z'))
  const ended = (address: string, { code, message }: { code: number; message: string }) => [
    'info',
    'stream to peer ended',
    { peer: 'west', address, code, error: message },
  ]
  t.same(lines, [
    ended('a:1', unreachable('2026-12-18T10:00:0Z')),
    ended('b:1', { code: 4, message: 'no answer within 10 s' }),
    ended('a:1', { code: 7, message: 'invalid peering stream secret' }),
    ['info', 'stream to peer is up again', { peer: 'west', address: 'a:1', away: '1m0s' }],
    ended('a:1', unreachable('2026-12-18T11:00:00Z')),
  ])
})

void t.test('the logged length of an outage includes the silence before the stream ended', async t => {
  const calls: Call[] = []
  const { target } = await acceptor(t, call => (calls.push(call), call.write(heartbeat)))
  let [nowMs, answers] = [0, 0]
  const lengths: string[] = []
  const logger = { info: ({ away }: { away?: string }) => away && lengths.push(away), debug: () => undefined } as unknown as Logger
  const onStream = () => ({ receive: () => void (answers += 1) })
  dialer(t, () => [target], onStream, { ...systemClock, monotonicMs: () => nowMs }, logger)
  for (const [i, silentMs] of [60_000, 10_000].entries()) {
    await until(() => answers > i)
    nowMs += silentMs
    fail(calls[i]!, status.FAILED_PRECONDITION)
  }
  await until(() => lengths.length === 2)
  t.same(lengths, ['1m0s', '0s'], 'the usual time between heartbeats does not count')
})

void t.test('after a peer refused a stream because of a former one, the next stream is renewed once', async t => {
  const active = 'failed to register stream: there is an active stream for the given PeerID "x"'
  const { target, times } = await acceptor(t, (call, nth) => (nth === 1 ? fail(call, status.UNKNOWN, active) : call.write(heartbeat)))
  const clock = new FakeClock()
  let answers = 0
  dialer(
    t,
    () => [target],
    () => ({ receive: () => void (answers += 1) }),
    clock,
  )
  const answer = (nth: number) =>
    until(async () => {
      await clock.advance(20)
      return answers === nth
    })
  await answer(1)
  await clock.advance(59_000)
  t.equal(times.length, 2)
  await clock.advance(1000)
  await answer(2)
  await clock.advance(200_000)
  t.equal(times.length, 3)
})
