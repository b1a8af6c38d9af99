/** Two ends of node:http2 that both write more than the kernel buffers. */
import { once } from 'node:events'
import { connect, createServer, type ServerHttp2Session, type ServerHttp2Stream } from 'node:http2'
import { connect as connectTcp, createServer as createTcpServer, type AddressInfo } from 'node:net'
import t from 'tap'
import { readAhead } from '../../../src/agent/lib/read-ahead.ts'

t.test('they do not deadlock if one reads ahead', async t => {
  const bytes = 48e6
  const options = { maxSessionMemory: 1000, settings: { initialWindowSize: bytes } }
  const http2 = createServer(options).on('session', session => session.setLocalWindowSize(bytes))
  const server = createTcpServer(socket => http2.emit('connection', readAhead(socket, 2 * bytes)))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const client = connect(`http://127.0.0.1:${(server.address() as AddressInfo).port}`, options, () => client.setLocalWindowSize(bytes))
  t.teardown(() => client.destroy())
  const near = client.request({ ':method': 'POST' })
  const [far] = (await once(http2, 'stream')) as [ServerHttp2Stream]
  far.respond()
  await once(near, 'response')
  const received = [near, far].map(async stream => {
    stream.end(Buffer.alloc(bytes))
    let size = 0
    await once(
      stream.on('data', (chunk: Buffer) => (size += chunk.length)),
      'end',
    )
    return size
  })
  t.same(await Promise.all(received), [bytes, bytes])
})

t.test('a session can be destroyed just after its peer has closed the connection', async t => {
  const http2 = createServer()
  const server = createTcpServer(socket => {
    // The shutdown of a TLS socket can take several turns of the event loop.
    socket._final = done => void setTimeout(done, 50)
    http2.once('session', session => socket.once('end', () => setImmediate(() => session.destroy())))
    http2.emit('connection', readAhead(socket, 1024))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const client = connectTcp((server.address() as AddressInfo).port, '127.0.0.1')
  client.once('data', () => setTimeout(() => client.end(), 50))
  const [session] = (await once(http2, 'session')) as [ServerHttp2Session]
  await t.resolves(once(session, 'close'), 'the process survives')
})
