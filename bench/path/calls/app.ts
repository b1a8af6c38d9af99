/** The app that serves all kinds of call, and answers a wrong request body with 400. Arguments: its ports for HTTP/1.1, gRPC and TCP. */
import { createServer as createHttpServer } from 'node:http'
import { createServer as createHttp2Server, type ServerHttp2Stream } from 'node:http2'
import { createServer as createTcpServer } from 'node:net'
import type { Duplex, Readable } from 'node:stream'
import { BodyCheck, bodyOf, writeParts } from './bodies.ts'
import { callAt } from './kinds.ts'

const [httpPort, grpcPort, tcpPort] = process.argv.slice(2).map(Number)
/** The client reports every call that fails. */
const ignore = () => {}

function afterBody(request: Readable, expected: Buffer, respond: (status: number) => Promise<void>): void {
  const check = new BodyCheck(expected)
  request.on('data', check.add).once('end', () => void respond(check.isComplete ? 200 : 400))
}

const http = createHttpServer({ keepAliveTimeout: 0, requestTimeout: 0 }, (request, response) => {
  const { kind, caller } = callAt(request.url!)
  const shape = kind.response!
  afterBody(request, bodyOf(caller, kind.request), async status => {
    response.writeHead(status, { 'content-type': 'text/plain', ...(shape.parts === 1 && { 'content-length': shape.bytes }) })
    await writeParts(response, bodyOf(caller, shape), shape)
    response.end()
  })
})
http.on('upgrade', (_request, socket: Duplex) => {
  socket.write('HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n')
  socket.on('error', ignore).pipe(socket)
})

function respond(stream: ServerHttp2Stream, status: number): void {
  stream.respond({ ':status': status, 'content-type': 'application/grpc' }, { waitForTrailers: true })
  stream.once('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }))
}

const grpc = createHttp2Server({ maxSessionMemory: 100 }).on('stream', (stream: ServerHttp2Stream, headers) => {
  const { kind, caller } = callAt(headers[':path']!)
  const shape = kind.response
  stream.on('error', ignore)
  if (!shape) {
    respond(stream, 200)
    return void stream.pipe(stream)
  }
  afterBody(stream, bodyOf(caller, kind.request), async status => {
    if (stream.destroyed) return
    respond(stream, status)
    await writeParts(stream, bodyOf(caller, shape), shape)
    stream.end()
  })
})

grpc.listen(grpcPort, '127.0.0.1')
createTcpServer({ noDelay: true }, socket => socket.on('error', ignore).pipe(socket)).listen(tcpPort, '127.0.0.1')
http.listen(httpPort, '127.0.0.1')
