// A socket in memory beside a real one: each story is played on both, and its owner must see the same.
import { AsyncLocalStorage } from 'node:async_hooks'
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { createServer as createHttpServer } from 'node:http'
import { connect, createServer, Socket, type AddressInfo } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { memoryLimits } from '../../src/in-process/memory-connection.ts'
import { connectFromApp, connectToApp } from '../../src/in-process/memory-socket.ts'
import * as fc from '../support/fast-check.ts'
import { eventually } from '../support/until.ts'

type Pair = { client: Socket; server: Socket }

async function realPair(): Promise<Pair> {
  const listener = createServer({ allowHalfOpen: true }).listen(0, '127.0.0.1')
  await once(listener, 'listening')
  const client = connect((listener.address() as AddressInfo).port, '127.0.0.1')
  const [[server]] = await Promise.all([once(listener, 'connection'), once(client, 'connect')])
  listener.close()
  return { client, server: server as Socket }
}

async function memoryPair(isAnyProtocol = false): Promise<Pair> {
  const client = new Socket()
  const server = connectFromApp(client, { port: 80, hostName: undefined, isAnyProtocol })
  await once(client, 'connect')
  return { client, server }
}

/** Everything that a socket tells its owner until it is closed. */
function watch(socket: Socket): Promise<string[]> {
  const seen: string[] = []
  socket.on('data', (chunk: Buffer) =>
    seen.push(seen.at(-1)?.startsWith('data ') ? `${seen.pop()}${String(chunk)}` : `data ${String(chunk)}`),
  )
  socket.on('end', () => seen.push('end')).on('error', (error: NodeJS.ErrnoException) => seen.push(`error ${error.code}`))
  return new Promise(resolve => socket.once('close', () => resolve(seen)))
}

const stories: Record<string, [play: (pair: Pair) => Promise<unknown>, seen: unknown]> = {
  'a half-closed connection carries the answer': [
    ({ client, server }) => {
      server.on('end', () => setTimeout(() => server.end('answer'), 5))
      client.end('question')
      return Promise.all([watch(client), watch(server)])
    },
    [
      ['data answer', 'end'],
      ['data question', 'end'],
    ],
  ],
  'bytes that were written before destroy arrive': [
    ({ client, server }) => {
      server.write('last words')
      server.destroy()
      return watch(client)
    },
    ['data last words', 'end'],
  ],
  'a reset is an error': [
    ({ client, server }) => {
      server.resetAndDestroy()
      return watch(client)
    },
    ['error ECONNRESET'],
  ],
  'writes to a closed socket fail, but for the first': [
    async ({ client, server }) => {
      const seen = watch(server)
      client.destroy()
      await once(server, 'end')
      const first = await new Promise(resolve => server.write('1', error => resolve(error?.message)))
      await delay(20)
      server.write('2')
      return [first, await seen]
    },
    [undefined, ['end', 'error EPIPE']],
  ],
  'a writer that waits learns that the reader is gone': [
    async ({ client, server }) => {
      const seen = watch(client)
      client.write(Buffer.alloc(64 * 1024 * 1024))
      await delay(20)
      server.destroy()
      return seen
    },
    ['error ECONNRESET'],
  ],
  'an idle socket times out, and one that receives does not': [
    async ({ client, server }) => {
      let sent = 0
      const timer = setInterval(() => (++sent < 8 ? server.write('.') : clearInterval(timer)), 40)
      await once(client.resume().setTimeout(250), 'timeout')
      return sent
    },
    8,
  ],
  'it tells its state, its addresses and its bytes': [
    async ({ client, server }) => {
      client.cork()
      client.write('é', 'latin1')
      client.write(Buffer.from('ab'))
      client.uncork()
      await once(server, 'data')
      const { readyState, pending, remoteAddress, remoteFamily, bytesWritten } = client.setNoDelay().setKeepAlive(true)
      return [readyState, pending, remoteAddress, remoteFamily, bytesWritten, server.bytesRead, server.remotePort === client.localPort]
    },
    ['open', false, '127.0.0.1', 'IPv4', 3, 3, true],
  ],
  'a buffer may be changed once it is written': [
    async ({ client, server }) => {
      const bytes = Buffer.from('first')
      client.write(bytes, () => client.end(bytes.fill('x')))
      await delay(20)
      return watch(server.on('end', () => server.end()))
    },
    ['data firstxxxxx', 'end'],
  ],
  'a closed socket can be connected again': [
    async ({ client, server }) => {
      const other = createServer(socket => socket.end('again')).listen(0, '127.0.0.1')
      server.end()
      await Promise.all([once(other, 'listening'), once(client.resume(), 'close')])
      const seen = await watch(client.connect((other.address() as AddressInfo).port, '127.0.0.1'))
      other.close()
      return seen
    },
    ['data again', 'end'],
  ],
}

for (const [name, [play, seen]] of Object.entries(stories)) {
  t.test(name, async t => {
    const kinds = { real: realPair, 'in memory': memoryPair, 'in memory, for any protocol': () => memoryPair(true) }
    for (const [kind, make] of Object.entries(kinds)) {
      const pair = await make()
      t.same(await play(pair), seen, kind)
      for (const socket of Object.values(pair)) socket.destroy()
    }
  })
}

t.test('a reader that stands still stops its writer, and gets pieces no longer than those of a socket', async t => {
  const { client, server } = await memoryPair()
  let isWritten = false
  client.end(Buffer.alloc(32 * 1024 * 1024), () => (isWritten = true))
  await delay(50)
  t.same(isWritten, false, 'the write does not complete while the reader is paused')
  t.same(server.readableLength <= 2 * memoryLimits.pieceBytes, true, 'the reader buffers at most two pieces')
  const sizes: number[] = []
  await once(
    server.on('data', (chunk: Buffer) => sizes.push(chunk.length)),
    'end',
  )
  t.same(isWritten, true, 'the write completes once the reader resumes')
  t.same(Math.max(...sizes), memoryLimits.pieceBytes, 'the largest piece has the maximum size')
  t.same(
    sizes.reduce((sum, each) => sum + each),
    32 * 1024 * 1024,
    'all bytes arrive',
  )
  server.end()
})

t.test('any writes arrive whole and in order, however the reader pauses', async t => {
  const size = fc.oneof(
    fc.nat(20),
    fc.nat(3 * memoryLimits.pieceBytes),
    fc.constantFrom(memoryLimits.pieceBytes, memoryLimits.bufferBytes + 1),
  )
  const writes = fc.array(fc.record({ size, asText: fc.boolean(), corks: fc.boolean(), waits: fc.boolean() }), { maxLength: 30 })
  const property = fc.asyncProperty(writes, fc.iterator(fc.boolean(), { minLength: Infinity }), async (list, pauses) => {
    const { client, server } = await memoryPair()
    const [sent, received] = [createHash('sha1'), createHash('sha1')]
    server.on('data', (chunk: Buffer) => {
      received.update(chunk)
      if (pauses.next().value === true) setImmediate(server.pause().resume.bind(server))
    })
    for (const [i, { size, asText, corks, waits }] of list.entries()) {
      const bytes = Buffer.alloc(size, `${i}abcdefg`)
      sent.update(bytes)
      if (corks) client.cork()
      client.write(asText ? bytes.toString() : bytes)
      if (waits) await new Promise(setImmediate)
    }
    client.end()
    await once(server, 'end')
    server.end()
    return sent.digest('hex') === received.digest('hex')
  })
  await t.resolves(fc.assert(property, { seed: 1, numRuns: process.env['ISTHMUS_DEEP'] ? 3000 : 100 }))
})

t.test('two ends that answer each other at once leave the event loop its turns', async t => {
  const { client, server } = await memoryPair()
  let exchanges = 0
  server.pipe(server)
  client.on('data', () => client.write(String(++exchanges))).write('0')
  await t.resolves(
    eventually(() => exchanges > 10),
    'timers run meanwhile',
  )
  for (const socket of [client, server]) socket.destroy()
})

t.test('a write is complete only after connect, and fails if the socket is closed before', async t => {
  const [client, closed] = [new Socket(), new Socket()]
  for (const each of [client, closed]) connectFromApp(each, { port: 80, hostName: undefined, isAnyProtocol: false })
  const written = (socket: Socket) => new Promise(resolve => socket.write('x', error => resolve(error ? 'failed' : socket.connecting)))
  const both = Promise.all([written(client), written(closed)])
  closed.destroy()
  t.same(await both, [false, 'failed'])
  client.destroy()
})

t.test('events have the asynchronous context of their own socket', async t => {
  const storage = new AsyncLocalStorage<string>()
  const { client, server } = await storage.run('the app', memoryPair)
  const seen = new Promise(resolve => client.once('data', () => resolve(storage.getStore())))
  storage.run('another request', () => server.end('x'))
  t.equal(await seen, 'the app')
})

t.test('an HTTP server counts a connection in memory, and closes after its request', async t => {
  const order: string[] = []
  const server = createHttpServer(({ socket }, response) => {
    server.getConnections((_error, count) => order.push(`${count} from ${socket.remoteAddress} at ${socket.localPort === at.port}`))
    server.close(() => order.push('closed'))
    setTimeout(() => response.setHeader('connection', 'close').end('late', () => order.push('answered')), 30)
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const at = server.address() as AddressInfo
  const { proxy } = connectToApp(server, at)
  proxy.on('end', () => proxy.end()).write('GET / HTTP/1.1\r\nhost: a\r\n\r\n')
  const [seen] = await Promise.all([watch(proxy), once(server, 'close')])
  t.match(seen, [/^data HTTP\/1.1 200 OK.*late$/s, 'end'])
  t.same(order, ['1 from 127.0.0.1 at true', 'answered', 'closed'])
})

for (const method of ['write', 'end'] as const)
  t.test(`over TCP, the callback of ${method}() waits for the proxy, because the app may exit in it`, async t => {
    const app = new Socket()
    const proxy = connectFromApp(app, { port: 80, hostName: undefined, isAnyProtocol: true })
    t.teardown(() => [app, proxy].forEach(each => each.destroy()))
    await once(app, 'connect')
    let forwarded = ''
    proxy.on('data', (bytes: Buffer) => setImmediate(() => (forwarded += String(bytes))))
    t.equal(await new Promise(resolve => app[method]('last', () => resolve(forwarded))), 'last')
  })
