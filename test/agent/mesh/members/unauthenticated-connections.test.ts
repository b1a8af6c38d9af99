/** Connections that never show a certificate give way to others. */
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import t from 'tap'
import { UnauthenticatedConnections } from '../../../../src/agent/mesh/members/unauthenticated-connections.ts'
import { eventually } from '../../../support/until.ts'

t.test('of too many strangers the oldest is closed, and never a node', async t => {
  const strangers = new UnauthenticatedConnections(3)
  const accepted: Socket[] = []
  const server = createServer(socket => {
    socket.on('error', () => socket.destroy())
    strangers.add(socket)
    accepted.push(socket)
  })
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  const clients: Socket[] = []
  t.teardown(() => {
    for (const each of clients) each.destroy()
    server.close()
  })
  const open = async () => {
    const before = accepted.length
    const client = connect((server.address() as AddressInfo).port, '127.0.0.1')
    client.on('error', () => client.destroy())
    clients.push(client)
    await eventually(() => accepted.length > before)
  }
  const living = () => accepted.map(each => (each.destroyed ? 0 : 1)).join('')
  await open()
  strangers.isNode(accepted[0]!)
  for (let i = 0; i < 5; i += 1) await open()
  t.equal(living(), '100111')
  clients[5]!.destroy()
  await eventually(() => living() === '100110')
  await open()
  t.equal(living(), '1001101', 'one that has ended takes no place')
})
