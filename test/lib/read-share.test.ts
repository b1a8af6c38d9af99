// Many busy sockets with one share read only a few messages in each turn of the event loop, and none starves.
import { once } from 'node:events'
import { connect, createServer, type AddressInfo } from 'node:net'
import { setImmediate as nextTurn } from 'node:timers/promises'
import t from 'tap'
import { acceptRawSockets } from '../../src/lib/node-internals/raw-socket.ts'
import { ReadShare, readShareLimits } from '../../src/lib/node-internals/read-share.ts'
import { streamBinding } from '../../src/lib/node-internals/stream-binding.ts'

t.test('200 connections take turns', { skip: !streamBinding && 'needs raw sockets' }, async t => {
  const share = new ReadShare()
  let reads = 0
  const server = createServer(socket => {
    share.add(socket)
    socket.on('error', () => {}).on('end', () => socket.destroy())
    socket.on('data', () => {
      reads += 1
      socket.write('x')
    })
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  acceptRawSockets(server)
  const clients = Array.from({ length: 200 }, () => connect((server.address() as AddressInfo).port, '127.0.0.1'))
  for (const client of clients) client.on('data', () => client.write('x')).write('x')
  let most = 0
  while (clients.some(each => each.bytesRead < 10)) {
    reads = 0
    await nextTurn()
    most = Math.max(most, reads)
  }
  for (const client of clients) client.destroy()
  server.close()
  t.ok(most <= (4 * readShareLimits.turnBytes) / readShareLimits.readBytes, `${most} reads in one turn`)
})
