// A caller can tell a refusal at a limit from other failed handshakes.
import { createServer, type AddressInfo, type Server } from 'node:net'
import { connect } from 'node:tls'
import t, { type Test } from 'tap'
import { settle } from '../../../src/lib/dial/connect.ts'
import { isAtLimit, limitAlert } from '../../../src/proxy/io/limit-alert.ts'
import { ListeningSockets } from '../../../src/proxy/sockets/listening-sockets.ts'

async function isRefusedAtLimit(t: Test, admits: boolean, server: Server): Promise<boolean> {
  await new ListeningSockets(undefined, () => admits).listen('public', { address: '127.0.0.1', port: 0 }, () => server)
  t.teardown(() => void server.close())
  const socket = connect({ host: '127.0.0.1', port: (server.address() as AddressInfo).port })
  const dialed = await settle(socket, 'secureConnect', 3_600_000, () => ({ ok: true, stream: socket }))
  return !dialed.ok && isAtLimit(dialed)
}

t.test('the public listener of a shared process reports its limit', async t => {
  t.equal(await isRefusedAtLimit(t, false, createServer()), true, 'the caller recognizes the alert')
})

t.test('user_canceled at the warning level, which other TLS servers send when they close, is not a refusal at a limit', async t => {
  const warning = Buffer.from(limitAlert).fill(1, 5, 6)
  const server = createServer(socket => void socket.resume().end(warning))
  t.equal(await isRefusedAtLimit(t, true, server), false, 'the dial fails like any other')
})
