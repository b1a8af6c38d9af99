/** When a pool of TCP sessions opens a spare one, and when it counts as silent. */
import type { Socket } from 'node:net'
import { Duplex } from 'node:stream'
import t, { type Test } from 'tap'
import { TimerWheel } from '../../../src/proxy/io/timer-wheel.ts'
import { Rebalance } from '../../../src/mesh/balance/rebalance.ts'
import { GatewayPool, type PoolGateways } from '../../../src/proxy/upstream/gateway-pool.ts'
import { alwaysHealthy } from '../../../src/proxy/upstream/pool-roles.ts'
import { SiblingConnections } from '../../../src/proxy/upstream/sibling-connections.ts'
import { gatewayPoolLimits, poolLimits } from '../../../src/proxy/upstream/pool-limits.ts'
import { TcpSession, transferLimits, type TcpLease } from '../../../src/proxy/upstream/tcp-session.ts'
import { FakeClock, settle } from '../../support/fake-clock.ts'
import { endpointAt } from '../../support/scenes/proxy-scene.ts'
import { ack, data } from '../mux/wire.ts'

const endpoint = endpointAt(1)
const newSocket = () => new Duplex({ read() {}, write: (_bytes, _encoding, done) => done() }) as Socket

function start(t: Test, gateways?: PoolGateways) {
  const dial = t.captureFn(async () => ({ ok: true as const, stream: newSocket(), endpoint }))
  const silences: boolean[] = []
  const clock = new FakeClock()
  const timers = new TimerWheel(clock)
  const pool = new GatewayPool<TcpLease, Socket>(
    { pick: () => endpoint, dial, connection: (socket, facts) => new TcpSession(socket, facts, timers, undefined) },
    { gateways: () => gateways, staysWarm: () => true, siblings: new SiblingConnections(), rebalance: new Rebalance() },
    {
      limits: gateways ? gatewayPoolLimits : {},
      timers,
      health: { ...alwaysHealthy, silent: (_, isSilent) => void silences.push(isSilent) },
    },
  )
  t.teardown(() => pool.close())
  const first = pool.addAndTake(newSocket(), endpoint)!
  /** Opens TCP connections one after another, and returns the number of sessions. */
  async function open(count: number): Promise<number> {
    for (let i = 0; i < count; i++) {
      await settle()
      pool.takeForTunnel(endpoint, 1)
    }
    await settle()
    return pool.multiplexedCount
  }
  return { clock, first, open, dial, pool, silences }
}

t.test('idle connections share a session, up to a limit', async t => {
  const { open } = start(t)
  t.equal(await open(poolLimits.busyRequests - 2), 1, 'they need no handshake')
  t.equal(await open(1), 2, 'a further session opens before the first is full')
})

t.test('a transfer opens one spare session, which gets the new connections', async t => {
  const { clock, first, open, pool, dial } = start(t)
  first.stream.write(Buffer.alloc(transferLimits.bytes))
  await clock.advance(1000)
  t.equal(dial.calls.length, 1, 'the spare is opened without a call')
  await open(3)
  t.equal(first.connection.requests, 1, 'the transfer stays alone')
  t.equal(pool.multiplexedCount, 2, 'and the others share the spare')
})

t.test('small messages on many connections open no session', async t => {
  const { clock, pool, dial } = start(t)
  for (let i = 0; i < 20; i++) pool.takeForTunnel(endpoint, 1)!.stream.write(Buffer.alloc(transferLimits.bytes / 4))
  await clock.advance(1000)
  t.equal(dial.calls.length, 0)
})

t.test('a connection that is busy with small messages is a transfer only on a long link', async t => {
  for (const isLongLink of [false, true]) {
    const { clock, first, dial } = start(t)
    first.stream.session.tuner.isLongLink = isLongLink
    for (let i = 0; i < 16; i++) first.stream.write(Buffer.alloc(transferLimits.frameBytes / 2))
    await clock.advance(1000)
    t.equal(dial.calls.length, isLongLink ? 1 : 0, isLongLink ? 'a long link gets a spare session' : 'a short link does not')
  }
})

t.test('a download is a transfer on a short link', async t => {
  const { clock, first, dial } = start(t)
  first.stream.resume().session.socket.push(data(ack, first.stream.id, Buffer.alloc(transferLimits.bytes)))
  await settle()
  await clock.advance(1000)
  t.equal(dial.calls.length, 1, 'a spare session is opened')
})

t.test('an idle pool replaces a session whose ping is late, unless a new one would take the same path', async t => {
  for (const isSinglePath of [false, true]) {
    const { clock, first, dial, pool } = start(t, {
      isSinglePath,
      warm: [endpoint],
      minConnections: 1,
      instances: undefined,
      minPerInstance: 1,
      maxRun: 1,
      isAsGood: () => true,
      measured() {},
    })
    first.stream.destroy()
    pool.takeForTunnel(endpoint, 1)!.stream.destroy()
    await settle()
    const forCalls = dial.calls.length
    await clock.advance(20_000)
    t.equal(dial.calls.length > forCalls, !isSinglePath)
  }
})

t.test('an address that reports an unreachable app is no longer silent, so that the request can be repeated there', async t => {
  const { clock, first, silences } = start(t)
  await clock.advance(3000)
  t.strictSame(silences, [true])
  first.connection['avoid']()
  t.strictSame(silences, [true, false])
})
