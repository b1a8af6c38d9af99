/** Which reverse session gets a new connection. */
import { once } from 'node:events'
import { connect, createServer, type AddressInfo } from 'node:net'
import type { TLSSocket } from 'node:tls'
import t from 'tap'
import { AcceptedSessions } from '../../../../src/proxy/gateway/reverse/accepted-sessions.ts'
import { TimerWheel } from '../../../../src/proxy/io/timer-wheel.ts'
import { linkLimits } from '../../../../src/proxy/link/link-monitor.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

t.test('a service stays on the session of its transfer only until the link is full', async t => {
  const server = createServer(socket => socket.on('error', () => {}).resume())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const clock = new FakeClock()
  const accepted = new AcceptedSessions(new TimerWheel(clock), () => undefined)
  const add = async (number: number) => {
    const socket = connect((server.address() as AddressInfo).port, '127.0.0.1')
    await once(socket, 'connect')
    const session = accepted.add(socket as TLSSocket, { gateway: 'a', number, replaces: 0 }, () => {})!
    t.teardown(() => session.destroy())
    return session
  }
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
  sessions[1].link.check(clock.monotonicMs() + 2 * linkLimits.congestedMs, Infinity, false)
  t.same(await open('db'), [2, 1, 1])
})
