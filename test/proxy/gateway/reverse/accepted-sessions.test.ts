/** Which reverse session gets a new connection. */
import { once } from 'node:events'
import { connect, createServer, type AddressInfo } from 'node:net'
import type { TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { AcceptedSessions } from '../../../../src/proxy/gateway/reverse/accepted-sessions.ts'
import { reverseLimits } from '../../../../src/proxy/gateway/reverse/limits.ts'
import { TimerWheel } from '../../../../src/proxy/io/timer-wheel.ts'
import { linkLimits, linkProfiles } from '../../../../src/proxy/link/timing.ts'
import { MuxSession } from '../../../../src/proxy/mux/session.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

async function startAccepting(t: Test) {
  const clock = new FakeClock()
  const timers = new TimerWheel(clock)
  const server = createServer(
    socket =>
      new MuxSession(
        socket.on('error', () => {}),
        { role: 'server', timers, onStream: () => {} },
      ),
  )
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const accepted = new AcceptedSessions(timers, () => undefined)
  const add = async (number: number) => {
    const socket = connect((server.address() as AddressInfo).port, '127.0.0.1')
    await once(socket, 'connect')
    const session = accepted.add(socket as TLSSocket, { gateway: 'a', number, replaces: 0 }, () => {})!
    t.teardown(() => session.destroy())
    return session
  }
  return { accepted, add, clock }
}

t.test('a connection waits for a session that has only just fallen silent', async t => {
  const { accepted, add } = await startAccepting(t)
  t.intercept(reverseLimits, 'plannedMs', { value: 0 })
  const { link } = await add(1)
  const setOverdue = (value: number) => Object.defineProperty(link, 'overdueMs', { value, configurable: true })
  setOverdue(reverseLimits.connectMs)
  t.equal(await accepted.open('db', Buffer.from('hello')), 'no-session', 'after a long silence, it is refused')
  setOverdue(linkProfiles.reverseAcceptor.stalledAfterMs)
  const opening = accepted.open('db', Buffer.from('hello'))
  setOverdue(-1)
  const stream = await opening
  if (typeof stream !== 'string') stream.on('error', () => {})
  t.type(stream, 'object', 'after a short one, it gets a stream')
})

t.test('a connection that has waited through an outage gets the next session, if the peer resets the former one first', async t => {
  t.intercept(reverseLimits, 'plannedMs', { value: 0 })
  const outcomeAfterReset = async (overdueMs: number) => {
    const { accepted, add } = await startAccepting(t)
    const lost = await add(1)
    const opening = accepted.open('db', Buffer.from('hello'))
    Object.defineProperty(lost.link, 'overdueMs', { value: overdueMs })
    lost.socket.destroy()
    await once(lost.socket, 'close')
    await add(2)
    const stream = await opening
    return typeof stream === 'string' ? stream : (stream.on('error', () => {}), 'a stream')
  }
  t.equal(await outcomeAfterReset(20_000), 'a stream')
  t.equal(await outcomeAfterReset(-1), 'no-session', 'without an outage, it is refused, so that its caller fails over at once')
})

t.test('a connection moves from a session that falls silent before it answers', async t => {
  const { accepted, add, clock } = await startAccepting(t)
  const lost = await add(1)
  const other = await add(2)
  const opening = accepted.open('db', Buffer.from('hello'))
  t.equal(lost.size, 1, 'it is sent on the first session')
  Object.defineProperty(lost.link, 'overdueMs', { value: linkProfiles.reverseAcceptor.stalledAfterMs })
  void clock.advance(500)
  await opening
  t.strictSame([lost.size, other.size], [0, 1], 'and then on the other one')
})

t.test('a service stays on the session of its transfer only until the link is full', async t => {
  const { accepted, add, clock } = await startAccepting(t)
  const sessions = [await add(1), await add(2), await add(3)] as const
  const open = async (service: string) => {
    const stream = await accepted.open(service, Buffer.from('hello'))
    if (typeof stream !== 'string') stream.on('error', () => {})
    return sessions.map(({ size }) => size)
  }
  await open('db')
  await open('files')
  sessions[0].link.read(linkLimits.busyBytes)
  t.same(await open('db'), [2, 1, 0])
  sessions[1].link.ping()
  sessions[1].link.check(clock.monotonicMs() + 2 * linkLimits.congestedMs, {
    hasStreams: true,
    hasInFlight: true,
    isIdle: false,
    measuresRtt: false,
  })
  t.same(await open('db'), [2, 1, 1])
})
