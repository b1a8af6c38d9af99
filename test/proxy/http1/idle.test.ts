// A request may be silent unless it is told otherwise: what stops in the middle ends, an event stream or a tunnel without news does not.
import t from 'tap'
import { ok, raw } from './apps.ts'
import { RawClient, type Authorization } from './harness.ts'
import { tickClock } from '../../support/timers.ts'

const pause = (ms: number) => new Promise(resolve => setTimeout(resolve, ms))
const limits = { bodyIdleTimeoutMs: 60, requestTimeoutMs: 0, idleTimeoutMs: 10_000 }
const events = 'GET /events HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n'
const upgrade = 'GET /echo HTTP/1.1\r\nHost: api\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n'

async function served(t: Parameters<typeof raw>[0], judged: Authorization) {
  const clock = tickClock()
  // By the clock of the proxy, so that the order of the app's and the proxy's timers is fixed.
  const later = (write: () => void, dueMs = clock.monotonicMs() + 400): unknown =>
    clock.monotonicMs() >= dueMs ? write() : setTimeout(later, 10, write, dueMs).unref()
  const answer = (socket: { write(text: string): void; end(text: string): void }, chunk: string) => {
    if (chunk.startsWith('GET /echo')) socket.write('HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n')
    else if (chunk.startsWith('GET /events')) {
      socket.write('HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\none\r\n')
      later(() => socket.end('3\r\ntwo\r\n0\r\n\r\n'))
    } else if (chunk.startsWith('GET')) later(() => socket.write(ok('late')))
    else if (!chunk.startsWith('POST')) socket.write(chunk)
  }
  return raw(t, answer, { limits, clock, authorize: () => judged })
}

t.test('without a setting it stays open', async t => {
  const { port } = await served(t, undefined)
  const stream = new RawClient(port)
  stream.send(events)
  t.match(await stream.end(), /one[^]*two\r\n0\r\n\r\n$/)
  const waiting = new RawClient(port)
  waiting.send('GET /late HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n')
  t.match(await waiting.end(), /late$/)
  const tunnel = new RawClient(port)
  tunnel.send(upgrade)
  await tunnel.until('101')
  await pause(300)
  tunnel.send('still')
  await tunnel.until('still')
  tunnel.socket.destroy()
})

t.test('with an idle timeout it ends, and what moves stays', async t => {
  const { port, handler } = await served(t, { idleTimeoutMs: 200 })
  const stream = new RawClient(port)
  stream.send(events)
  t.notMatch(await stream.end(), /two/)
  const tunnel = new RawClient(port)
  tunnel.send(upgrade)
  await tunnel.until('101')
  for (let i = 0; i < 6; i += 1) {
    tunnel.send(`<${i}>`)
    await tunnel.until(`<${i}>`)
    await pause(50)
  }
  await tunnel.end()
  t.match(handler.outcomes, [
    { status: 200, reason: 'timeout' },
    { status: 101, reason: 'timeout' },
  ])
})

t.test('0 turns it off, also for a request that stops in the middle', async t => {
  const { port } = await served(t, { idleTimeoutMs: 0 })
  const client = new RawClient(port)
  client.send('POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 6\r\nConnection: close\r\n\r\nfoo')
  await pause(300)
  t.equal(client.ended, false)
  client.socket.destroy()
})
