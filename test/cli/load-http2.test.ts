// `isthmus load` over HTTP/2 and gRPC, against Node's server and that of grpc-js.
import { once } from 'node:events'
import { createServer as createHttp1Server } from 'node:http'
import { constants, createServer, type IncomingHttpHeaders, type ServerHttp2Stream } from 'node:http2'
import type { AddressInfo, Server as TcpServer } from 'node:net'
import { promisify } from 'node:util'
import { Server, ServerCredentials, status, type sendUnaryData } from '@grpc/grpc-js'
import t, { type Test } from 'tap'
import { load } from './load-report.ts'

async function listen(t: Test, server: TcpServer): Promise<number> {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  return (server.address() as AddressInfo).port
}

function serve(t: Test, onStream: (stream: ServerHttp2Stream, headers: IncomingHttpHeaders) => void): Promise<number> {
  const server = createServer().on('stream', (stream: ServerHttp2Stream, headers) =>
    onStream(stream.on('error', () => undefined).resume(), headers),
  )
  return listen(t, server)
}

function reply(stream: ServerHttp2Stream, body = 'ok', code = 200): void {
  stream.respond({ ':status': code })
  stream.end(body)
}

t.test('streams share their connections, and carry the headers', async t => {
  const held: ServerHttp2Stream[] = []
  const [sessions, seen] = [new Set(), new Set()]
  const port = await serve(t, (stream, headers) => {
    sessions.add(stream.session)
    seen.add([':method', ':path', ':authority', 'content-length', 'accept'].map(name => headers[name]).join(' '))
    if (held.push(stream) === 6) for (const each of held) reply(each)
  })
  const report = await load(port, '--http2 -c 2 -p 3 -n 6 -d abc -H Host:shop -H Accept:a -H accept:b', '/x?y')
  t.match(report, { statuses: { 200: 6 }, bytes: 12, streams: 3 }, 'six requests were in flight at once')
  t.equal(sessions.size, 2, 'on two connections')
  t.strictSame([...seen], ['POST /x?y shop 3 a, b'])
})

t.test('a GOAWAY fails no request, and none is processed twice', async t => {
  let processed = 0
  const sessions = new Set()
  const port = await serve(t, stream => {
    // Each connection serves only its first request.
    if (sessions.has(stream.session)) return
    sessions.add(stream.session)
    processed += 1
    stream.session!.goaway(constants.NGHTTP2_NO_ERROR, stream.id)
    reply(stream)
  })
  t.match(await load(port, '--http2 -c 1 -p 4 -n 20'), { statuses: { 200: 20 }, errors: 0 })
  t.equal(processed, 20)
})

t.test('each way in which a stream can fail is counted', async t => {
  const faults: Record<string, [(stream: ServerHttp2Stream) => void, string]> = {
    '/status': [stream => reply(stream, 'busy', 503), '503'],
    '/reset': [stream => stream.close(constants.NGHTTP2_INTERNAL_ERROR), 'reset'],
    '/cancel': [stream => stream.close(constants.NGHTTP2_CANCEL), 'reset'],
    '/refused': [stream => stream.close(constants.NGHTTP2_REFUSED_STREAM), 'reset'],
    '/silent': [() => undefined, 'timeout'],
    '/cut': [
      stream => {
        stream.respond()
        stream.write('half', () => setImmediate(() => stream.session?.destroy()))
      },
      'closed',
    ],
  }
  const port = await serve(t, (stream, headers) => faults[headers[':path']!]![0](stream))
  for (const [path, [, outcome]] of Object.entries(faults)) {
    const { errors, statuses, failures } = await load(port, `--http2 -n 2 -c 1 -t ${outcome === 'timeout' ? '100ms' : '30s'}`, path)
    t.strictSame([errors, { ...statuses, ...failures }], [2, { [outcome]: 2 }], path)
  }
})

t.test('a server of the wrong protocol is named', async t => {
  const http1 = await load(await listen(t, createHttp1Server()), '--http2 -n 1')
  t.match(http1.firstFailure, { reason: /did not answer with HTTP\/2/ })
  const notGrpc = await load(await serve(t, stream => reply(stream)), '--grpc -n 1', '/a.B/C')
  t.match(notGrpc.firstFailure, { reason: /status 200 has no grpc-status/ })
})

t.test('a gRPC call carries its message, and fails by its status', async t => {
  const same = (bytes: Buffer) => bytes
  const codecs = { requestSerialize: same, requestDeserialize: same, responseSerialize: same, responseDeserialize: same }
  const server = new Server()
  server.addService(
    { get: { path: '/shop.Orders/Get', requestStream: false, responseStream: false, ...codecs } },
    {
      get: ({ request }: { request: Buffer }, done: sendUnaryData<Buffer>) =>
        String(request) === 'known' ? done(null, request) : done({ code: status.NOT_FOUND, details: `no order "${String(request)}"` }),
    },
  )
  const port = await promisify(server.bindAsync.bind(server))('127.0.0.1:0', ServerCredentials.createInsecure())
  t.teardown(() => server.forceShutdown())
  t.match(await load(port, '--grpc -n 5 -q 100 -d known', '/shop.Orders/Get'), { errors: 0, statuses: { 'grpc-OK': 5 }, bytes: 50 })
  const failed = { errors: 2, statuses: { 'grpc-NotFound': 2 }, firstFailure: { reason: 'no order "größe"' } }
  t.match(await load(port, '--grpc -n 2 -d größe', '/shop.Orders/Get'), failed)
  t.match(await load(port, '--grpc -n 1', '/shop.Orders/Other'), { errors: 1, statuses: { 'grpc-Unimplemented': 1 } })
})
