/** Keep-alive, RTT and window of a gRPC connection, over real sockets with a fake clock. */
import { once } from 'node:events'
import { connect, createServer, type ServerHttp2Session, type ServerHttp2Stream } from 'node:http2'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { receiveWindow, SessionMonitor } from '../../../src/agent/lib/session-monitor.ts'
import { FakeClock } from '../../support/fake-clock.ts'
import { startSlowLink } from '../../support/network/slow-link.ts'

async function scene(t: Test) {
  const clock = new FakeClock()
  const pings: number[] = []
  const server = createServer({ maxSessionMemory: 100 })
  server.on('session', (far: ServerHttp2Session) => far.on('ping', () => pings.push(clock.monotonicMs())))
  server.on('stream', (stream: ServerHttp2Stream) => {
    stream.on('error', () => {}).respond()
    stream.end(Buffer.alloc(60e6))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const link = await startSlowLink(t, (server.address() as AddressInfo).port)
  const session = connect(`http://127.0.0.1:${link.port}`).on('error', () => {})
  t.teardown(() => session.destroy())
  await once(session, 'remoteSettings')
  link.throttle()
  const monitor = new SessionMonitor(
    session,
    session.socket.on('error', () => {}),
    { clock },
  )
  await link.pass(0)
  /** The link takes a second in each direction. */
  const run = async (seconds: number, bytesPerSecond = Infinity) => {
    for (let i = 0; i < seconds; i++) {
      await link.pass(0)
      await clock.advance(1000)
      await link.pass(bytesPerSecond)
    }
  }
  const download = () =>
    session
      .request()
      .on('error', () => {})
      .resume()
  return { clock, pings, session, monitor, run, download }
}

t.test('a black-out neither closes the connection nor distorts the RTT; lasting silence closes it', async t => {
  const { clock, session, monitor, run, pings } = await scene(t)
  await run(2)
  t.equal(monitor.rttMs, 2000)
  await clock.advance(40_000)
  await run(3)
  t.same(session.destroyed, false, 'the connection survives the black-out')
  t.same(monitor.rttMs, 2000, 'the RTT is unchanged')
  await run(70)
  t.ok(pings.length >= 5 && pings.every((atMs, i) => i < 2 || atMs - pings[i - 1]! > 15_000), "within Consul's ping policy")
  await clock.advance(52_000)
  t.same(session.destroyed, true, 'lasting silence closes the connection')
  t.same(clock.timers, 0, 'no timer is left')
})

t.test('data counts as life while an ACK waits behind it, and a slow link keeps the initial window', async t => {
  const { session, monitor, run, download } = await scene(t)
  monitor.mayGrowWindow = true
  download()
  await run(80, 5000)
  t.same(session.destroyed, false, 'the connection stays open')
  t.same(monitor.sinceDataMs, 0, 'data has just arrived')
  t.same(session.localSettings.initialWindowSize, receiveWindow.initialBytes, 'the window keeps its initial size')
})

t.test('on a fast link the window of an authenticated peer grows to its limit', async t => {
  const { session, monitor, run, download } = await scene(t)
  const stream = download()
  await run(6)
  t.equal(session.localSettings.initialWindowSize, receiveWindow.initialBytes)
  monitor.mayGrowWindow = true
  while (!stream.closed) await run(1)
  t.equal(session.localSettings.initialWindowSize, receiveWindow.maxBytes)
})
