/** The origin of a connection, as determined by its listener. */
import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { type Origin, originOf, originText } from '../../../src/lib/net/origin.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

const onTcp = { address: () => ({ address: '::', port: 1, family: 'IPv6' }) }

t.test('a TCP connection is from this machine or from another, in whichever form its address comes', t => {
  const origins = ['127.0.0.1', '127.9.9.9', '::1', '::ffff:127.0.0.1', '10.0.0.7', '::ffff:10.0.0.7', 'fe80::7'].map(remoteAddress =>
    originOf(onTcp, { remoteAddress }),
  )
  t.same(origins, [
    { kind: 'loopback', address: '127.0.0.1' },
    { kind: 'loopback', address: '127.9.9.9' },
    { kind: 'loopback', address: '::1' },
    { kind: 'loopback', address: '127.0.0.1' },
    { kind: 'tcp', address: '10.0.0.7' },
    { kind: 'tcp', address: '10.0.0.7' },
    { kind: 'tcp', address: 'fe80::7' },
  ])
  t.end()
})

t.test('a TCP connection without an address has no origin', t => {
  t.equal(originOf(onTcp, { remoteAddress: undefined }), undefined)
  t.end()
})

t.test('a connection to a unix socket is one because its server listens on a file', async t => {
  const dir = temporaryDirectory('origin')
  const path = join(dir, 'a.sock')
  const server = createServer()
  t.teardown(() => {
    server.close()
  })
  await new Promise<void>(resolve => server.listen(path, resolve))
  const accepted = new Promise<Socket>(resolve => server.once('connection', resolve))
  const client = connect(path)
  const socket = await accepted
  const origin = originOf(server, socket)
  t.same(origin, { kind: 'unix' }, 'the origin is a unix socket')
  t.same(originText(origin as Origin), 'unix', 'it is logged as "unix"')
  client.destroy()
  socket.destroy()
})

t.end()
