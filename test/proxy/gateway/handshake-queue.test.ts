// The order in which the handshakes of guests begin, and how long one may wait.
import type { Socket } from 'node:net'
import { PassThrough } from 'node:stream'
import { mock } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import t from 'tap'
import { HandshakeQueue } from '../../../src/proxy/gateway/handshake-queue.ts'
import { tlsServerLimits } from '../../../src/proxy/identity/tls-server.ts'

let nowMs = 0

/** `begun` gets the index of each address when its handshake begins. */
function queued(...addresses: string[]) {
  const queue = new HandshakeQueue(() => nowMs)
  const begun: number[] = []
  const sockets = addresses.map(remoteAddress => Object.assign(new PassThrough(), { remoteAddress }) as unknown as Socket)
  for (const [i, socket] of sockets.entries()) queue.add(socket, () => begun.push(i))
  const drained = async () => {
    for (let i = 0; i < 50 * addresses.length; i++) await nextTurn()
    return begun
  }
  return { begun, sockets, drained }
}

await t.test('turns of the event loop pass between two handshakes, in which connections are accepted', async t => {
  const { begun, drained } = queued('192.0.2.1', '192.0.2.2')
  for (let i = 0; i < 10; i++) await nextTurn()
  t.strictSame(begun, [0], 'one has begun after ten turns')
  t.strictSame(await drained(), [0, 1], 'the other follows')
})

await t.test('long turns of a busy gateway shorten the pause', async t => {
  const { begun } = queued('192.0.2.1', '192.0.2.2', '192.0.2.3')
  for (let i = 0; i < 6; i++, nowMs += 50) await nextTurn()
  t.strictSame(begun, [0, 1, 2], 'all have begun within six turns of 50 ms')
})

await t.test('sources take turns', async t => {
  const order = (...addresses: string[]) => queued(...addresses).drained()
  t.strictSame(await order('192.0.2.1', '192.0.2.1', '192.0.2.1', '192.0.2.2'), [0, 3, 1, 2], 'a later address passes a backlog')
  t.strictSame(await order('2001:db8::1', '2001:db8::2', '2001:db8:0:1::1'), [0, 2, 1], 'a /64 network is one source')
  t.strictSame(await order('::ffff:192.0.2.1', '::ffff:192.0.2.1', '::ffff:192.0.2.2'), [0, 2, 1], 'mapped IPv4 addresses stay apart')
  t.strictSame(await order('fe80::1%eth0', 'fe80::2%eth0', ''), [0, 2, 1], 'a zone and a missing address are accepted')
})

await t.test('a connection that closes gives up its turn', async t => {
  const { sockets, drained } = queued('192.0.2.1', '192.0.2.1', '192.0.2.2')
  for (const i of [0, 2]) sockets[i]!.destroy()
  t.strictSame(await drained(), [1], 'only the open connection begins')
})

await t.test('the time limit closes only connections that still wait', async t => {
  mock.timers.enable({ apis: ['setTimeout'] })
  t.teardown(() => mock.timers.reset())
  const { sockets, drained } = queued('192.0.2.1', '192.0.2.1')
  await nextTurn()
  mock.timers.tick(tlsServerLimits.handshakeMs)
  t.notOk(sockets[0]!.destroyed, 'the handshake that has begun goes on')
  t.ok(sockets[1]!.destroyed, 'the waiting connection is closed')
  t.strictSame(await drained(), [0], 'and never begins')
})
