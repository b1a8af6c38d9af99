/** A pool of connections that carry one request at a time: which are used again, which requests wait, and what is closed when the plan or the leaf changes. */
import { PassThrough } from 'node:stream'
import t from 'tap'
import { RequestAttempts } from '../../../src/mesh/balance/request-attempts.ts'
import type { Endpoint } from '../../../src/mesh/snapshot/snapshot.ts'
import type { UpstreamStream } from '../../../src/proxy/http1/request-handler.ts'
import { TimerWheel } from '../../../src/proxy/io/timer-wheel.ts'
import { ConnectionPool } from '../../../src/proxy/upstream/connection-pool.ts'
import { Http1Connection } from '../../../src/proxy/upstream/http1-connection.ts'
import { unlimited } from '../../../src/proxy/upstream/pool-roles.ts'
import { FakeClock, settle } from '../../support/fake-clock.ts'
import { endpointAt } from '../../support/scenes/proxy-scene.ts'

const [one, two] = [endpointAt(1), endpointAt(2)]
const limits = { maxIdle: 2, idleMs: 40, maxAgeMs: 10_000 }
const refused = { reset: 'remote connection failure' }

/** A pool whose requests go to `state.endpoint`. */
function start(clock = new FakeClock(), idleMs = limits.idleMs) {
  const state = { endpoint: one as Endpoint, dials: 0, most: Infinity, open: 0, isDown: false }
  const beginConnection = () => {
    if (state.open >= state.most) return 'later'
    state.open += 1
    return 'begun'
  }
  const pool = new ConnectionPool<UpstreamStream, PassThrough>(
    {
      pick: () => state.endpoint,
      dial: async endpoint => {
        state.dials += 1
        const stream = new PassThrough()
        const ended = () => {
          state.open -= 1
          pool.dialForWaiting()
        }
        if (state.isDown) {
          ended()
          return { ok: false, failure: refused }
        }
        stream.once('close', ended)
        return { ok: true, stream, endpoint }
      },
      connection: (stream, facts) => new Http1Connection(stream, facts),
    },
    { limits: { ...limits, idleMs }, timers: new TimerWheel(clock, 10), circuit: { ...unlimited, beginConnection } },
  )
  pool.setKey('first')
  const take = async (endpoint = one, fresh = false): Promise<UpstreamStream> => {
    state.endpoint = endpoint
    const got = await pool.acquire(new RequestAttempts(), fresh)
    if (!('stream' in got)) throw new Error(got.reset)
    return got
  }
  return { pool, state, take }
}

const isClosed = ({ stream }: UpstreamStream) => stream.destroyed

t.test('a connection carries the next request to the same endpoint, and to no other', async t => {
  const { pool, state, take } = start()
  const first = await take()
  t.equal(pool.busyCount, 1, 'one request is in flight')
  t.equal(pool.idleCount, 0, 'no connection is idle')
  t.equal(state.dials, 1, 'one connection was opened')
  first.release()
  first.release()
  t.equal(pool.busyCount, 0, 'a second release has no effect')
  t.equal(pool.idleCount, 1, 'the connection is idle')
  const other = await take(two)
  t.not(other.stream, first.stream)
  const again = await take()
  t.equal(again.stream === first.stream, true, 'the same endpoint gets the idle connection')
  t.equal(again.reusable, true, 'it is marked as reused')
  t.equal(pool.busyCount, 2, 'two requests are in flight')
  t.equal(pool.idleCount, 0, 'no connection is idle')
  t.equal(state.dials, 2, 'one connection was opened for each endpoint')
  again.release()
  t.not((await take(one, true)).stream, first.stream, 'after a stream that broke, a new one is opened')
  pool.close()
  t.ok(isClosed(first))
})

t.test('a connection that broke, has ended or belongs to an older leaf is not used again', async t => {
  const { pool, state, take } = start()
  const [broken, ended, old, idle] = [await take(), await take(), await take(), await take()]
  broken.destroy()
  ended.stream.end()
  ended.release()
  idle.release()
  pool.setKey('second')
  t.strictSame([broken, ended, old, idle].map(isClosed), [true, true, false, true], 'what is under way goes on')
  old.release()
  t.ok(isClosed(old))
  t.equal(pool.busyCount, 0, 'no request is in flight')
  t.equal(pool.idleCount, 0, 'no connection is kept')
  await take()
  t.equal(state.dials, 5)
  pool.close()
})

t.test('an idle connection that closes is forgotten, and one with bytes that no request asked for is closed', async t => {
  const { pool, take } = start()
  const [idle, chatty] = [await take(), await take()]
  idle.release()
  idle.stream.destroy()
  await new Promise<void>(resolve => idle.stream.once('close', resolve))
  t.equal(pool.idleCount, 0)
  chatty.stream.write(Buffer.from('unasked'))
  chatty.release()
  t.ok(isClosed(chatty))
})

t.test('no more idle connections than the limit are kept, and none longer than its time', async t => {
  const clock = new FakeClock()
  const { pool, take } = start(clock)
  const all = [await take(), await take(), await take()]
  for (const each of all) each.release()
  t.equal(pool.idleCount, 2, 'only two connections stay idle')
  t.strictSame(all.map(isClosed), [false, false, true], 'the third is closed')
  await clock.advance(40)
  t.equal(pool.idleCount, 2)
  await clock.advance(30)
  t.equal(pool.idleCount, 0)
})

t.test('a connection takes no more requests once it is old', async t => {
  const clock = new FakeClock()
  const { pool, take } = start(clock)
  const old = await take()
  await clock.advance(limits.maxAgeMs)
  t.notOk(isClosed(old))
  old.release()
  t.ok(isClosed(old))
  pool.close()
})

t.test('none is kept for as long as its server says that it keeps it', async t => {
  const clock = new FakeClock()
  const { pool, take } = start(clock)
  const [short, long] = [await take(), await take()]
  short.release(1)
  long.release(5)
  await clock.advance(20)
  t.strictSame([short, long].map(isClosed), [true, false])
  pool.close()
})

t.test(
  'connections to an endpoint that is gone end with their request, and those to a server that is no longer accepted at once',
  async t => {
    const { pool, take } = start()
    const [kept, drained, closed, idle] = [await take(), await take(two), await take(), await take(two)]
    idle.release()
    pool.update((stream, endpoint) => (stream === closed.stream ? 'close' : endpoint === two ? 'drain' : 'keep'))
    t.strictSame([kept, drained, closed, idle].map(isClosed), [false, false, true, true])
    for (const each of [kept, drained]) each.release()
    t.strictSame([kept, drained].map(isClosed), [false, true])
    pool.close()
  },
)

t.test('requests over the limit of connections wait, first come first served, for one that is given back or that ends', async t => {
  const { pool, state, take } = start()
  state.most = 1
  const first = await take()
  const order: string[] = []
  const [second, third, fourth] = ['second', 'third', 'fourth'].map(name => take().then(got => (order.push(name), got)))
  await settle()
  t.strictSame(order, [], 'all later requests wait')
  t.equal(state.dials, 1, 'no second connection is opened')
  first.release()
  await settle()
  t.strictSame(order, ['second'], 'the released connection goes to the first waiting request')
  t.equal(state.dials, 1, 'it needs no new connection')
  t.equal((await second!).stream, first.stream)
  ;(await second!).destroy()
  const other = await third!
  t.strictSame(order, ['second', 'third'], 'the next waiting request is served when a connection ends')
  t.equal(state.dials, 2, 'it gets a new connection')
  t.not(other.stream, first.stream)
  pool.close()
  await t.rejects(fourth!, { message: refused.reset }, 'and the pool closes on those that still wait')
})

t.test('a request whose attempt is over waits no more, and one for which no connection can be opened fails', async t => {
  const { pool, state, take } = start()
  state.most = 1
  const first = await take()
  const gone = new RequestAttempts()
  let isServed = false
  void Promise.resolve(pool.acquire(gone)).then(() => (isServed = true))
  gone.end({ source: 'downstream', reason: 'client-abort', grpcStatus: -1 })
  first.release()
  await settle()
  t.equal(isServed, false, 'the ended request gets no connection')
  t.equal(pool.idleCount, 1, 'the connection becomes idle')
  state.isDown = true
  state.most = 9
  await t.rejects(Promise.all([take(two), take(two)]), { message: refused.reset })
  pool.close()
})

t.test('after a server has closed an idle connection, the next ones are closed before it does', async t => {
  const clock = new FakeClock()
  const { pool, take } = start(clock, 30_000)
  const first = await take()
  first.release()
  await clock.advance(2000)
  first.stream.destroy()
  await settle()
  const second = await take()
  second.release()
  await clock.advance(400)
  t.notOk(isClosed(second))
  await clock.advance(600)
  t.ok(isClosed(second))
  await clock.advance(600_000)
  const later = await take()
  later.release()
  await clock.advance(2000)
  t.notOk(isClosed(later), 'the time is forgotten after ten minutes')
  pool.close()
})
