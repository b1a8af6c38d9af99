/** Serves an exposed path over HTTP/2 without TLS, as gRPC health checks need it. Its port serves HTTP/1.1, too. */
import type { IncomingHttpHeaders, ServerHttp2Stream } from 'node:http2'
import type { Socket } from 'node:net'
import { nodeHttp2 } from '../../lib/node-on-demand.ts'
import { forExposedPath } from './exposed-headers.ts'
import { inTurn, type CpuBudget } from '../io/cpu-budget.ts'

export interface Http2PathOptions {
  /** URL of the app. */
  target: string
  connect: () => Promise<Socket>
  isExposed: (url: string | undefined) => boolean
  /** Called for each HTTP/2 session, with the function that drains it. */
  onSession: (socket: Socket, drain: () => void) => void
  serveHttp1: (socket: Socket) => void
  /** Timeout of a request, and of an idle connection. */
  timeoutMs: number
  cpuBudget: CpuBudget | undefined
}

const prefaceStart = 'PRI'
/** Kept low, because each stream opens a connection to the app. */
const maxConcurrentStreams = 4

/** Returns the handler of new connections. */
export function withHttp2(options: Http2PathOptions): (socket: Socket) => void {
  const server = nodeHttp2().createServer({ settings: { maxConcurrentStreams } })
  server.on('session', session => session.setTimeout(options.timeoutMs, () => session.destroy()))
  server.on('stream', (stream: ServerHttp2Stream, headers) => {
    stream.on('error', () => {})
    inTurn(options.cpuBudget, () => stream.destroyed || forward(stream, headers, options))
  })
  return socket => {
    const silence = setTimeout(() => socket.destroy(), options.timeoutMs).unref()
    const choose = () => {
      const first = socket.read(prefaceStart.length) as Buffer | null
      if (first === null) return
      clearTimeout(silence)
      socket.off('readable', choose).unshift(first)
      if (first.toString('latin1') !== prefaceStart) return options.serveHttp1(socket)
      socket.allowHalfOpen = false
      server.once('session', session => options.onSession(socket, () => session.close()))
      server.emit('connection', socket)
    }
    socket.on('readable', choose)
  }
}

function forward(
  client: ServerHttp2Stream,
  headers: IncomingHttpHeaders,
  { target, connect, isExposed, timeoutMs }: Http2PathOptions,
): void {
  const fail = (status = 503) => {
    if (client.headersSent || client.closed || client.destroyed) client.destroy(new Error('the response of the app is incomplete'))
    else client.respond({ ':status': status }, { endStream: true })
  }
  // Node throws for headers that it can receive but not send.
  const attempt = (step: () => void) => {
    try {
      step()
    } catch {
      fail()
    }
  }
  if (!isExposed(headers[':path'])) return fail(404)
  const send = (socket: Socket) => {
    if (client.destroyed) return void socket.destroy()
    const session = nodeHttp2()
      .connect(target, { settings: { enablePush: false }, createConnection: () => socket })
      .on('error', () => {})
    const deadline = setTimeout(() => fail(504), timeoutMs).unref()
    client.once('close', () => {
      clearTimeout(deadline)
      session.destroy()
    })
    const app = session.request(forExposedPath(headers), { endStream: false })
    let trailers = {}
    app.on('error', () => {}).once('trailers', received => (trailers = received))
    app.once('close', () => (app.rstCode || !client.headersSent ? fail() : client.end()))
    app.once('response', (head, flags) =>
      attempt(() => {
        const endStream = (flags & nodeHttp2().constants.NGHTTP2_FLAG_END_STREAM) !== 0
        client.respond(head, { endStream, waitForTrailers: !endStream })
        if (!endStream) app.pipe(client, { end: false })
      }),
    )
    client.once('wantTrailers', () => attempt(() => client.sendTrailers(trailers))).pipe(app)
  }
  connect()
    .then(send)
    .catch(() => fail())
}
