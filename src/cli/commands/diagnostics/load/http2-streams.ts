/**
 * Sends HTTP/2 requests and unary gRPC calls without TLS. Several senders share a connection, which is replaced after a GOAWAY. A request is
 * sent again only if the server states that it has not processed it (RFC 9113, section 8.7), and its latency includes all attempts.
 */
import { connect, constants, type ClientHttp2Session, type ClientHttp2Stream, type OutgoingHttpHeaders } from 'node:http2'
import { connect as connectTcp, type Socket } from 'node:net'
import { hostPort } from '../../../../lib/net/address.ts'
import { servedByHeader } from '../../../../mesh/config/header-names.ts'
import { maxErrorBodyBytes } from './response-reader.ts'
import { closedEarly, Sender } from './sender.ts'

export interface Http2Target {
  host: string
  port: number
  headers: OutgoingHttpHeaders
  body: Buffer
  /** A response then needs a `grpc-status`. */
  isGrpc: boolean
  /** The number of senders that share a connection. */
  streams: number
  timeoutMs: number
}

/** The default flow-control window of 64 KiB would limit the measured byte rate. */
const windowBytes = 16 * 1024 * 1024
/** Node resets streams above this limit, which queued request bodies count against. */
const maxSessionMegabytes = 1_000_000

class Session {
  readonly http2: ClientHttp2Session
  readonly socket: Socket
  isConnected = false
  /** The server has sent its settings, so it speaks HTTP/2. */
  hasSettings = false
  /** The server's GOAWAY says that it processes no stream with a higher id. */
  lastStreamId = Infinity

  constructor({ host, port }: Http2Target) {
    const socket = (this.socket = connectTcp({ host, port, noDelay: true }))
    // Node only half-closes a drained connection, which would then stay open for as long as the server likes.
    socket.once('finish', () => socket.destroy())
    const settings = { enablePush: false, initialWindowSize: windowBytes }
    // Further streams wait for the server's settings, because it refuses those above its limit.
    this.http2 = connect(`http://${hostPort(host, port)}`, {
      createConnection: () => socket,
      settings,
      peerMaxConcurrentStreams: 1,
      maxSessionMemory: maxSessionMegabytes,
    })
    this.http2.once('connect', () => {
      this.isConnected = true
      if (!this.http2.destroyed) this.http2.setLocalWindowSize(windowBytes)
    })
    this.http2.once('remoteSettings', () => (this.hasSettings = true))
    this.http2.on('goaway', (_code, lastStreamId) => (this.lastStreamId = lastStreamId))
    // Each stream gets the error, too.
    this.http2.on('error', () => undefined)
  }
}

/** The current session of a connection, and the earlier ones that still drain. */
export class Http2Connection {
  readonly target: Http2Target
  readonly #sessions = new Set<Session>()
  #current: Session | undefined

  constructor(target: Http2Target) {
    this.target = target
  }

  get session(): Session {
    if (this.#current && !this.#current.http2.closed && !this.#current.http2.destroyed) return this.#current
    const session = (this.#current = new Session(this.target))
    this.#sessions.add(session)
    session.socket.once('close', () => this.#sessions.delete(session))
    return session
  }

  close(): void {
    for (const { http2, socket } of this.#sessions) {
      http2.destroy()
      socket.destroy()
    }
    this.#sessions.clear()
  }
}

/** The part of a stream's response that has arrived so far. `fields` has the headers and the trailers. */
interface Received {
  fields: Record<string, unknown>
  bodyBytes: number
  errorBody: string
  error?: Error
}

export class StreamSender extends Sender {
  readonly #connection: Http2Connection
  #stream: ClientHttp2Stream | undefined

  constructor(connection: Http2Connection) {
    super(connection.target.timeoutMs)
    this.#connection = connection
  }

  /** Also closes the connection, which other senders share. */
  override close(): void {
    super.close()
    this.#connection.close()
  }

  protected write(attempt = 1): void {
    const { session, target } = this.#connection
    const stream = (this.#stream = session.http2.request(target.headers, { endStream: target.body.length === 0 }))
    const received: Received = { fields: {}, bodyBytes: 0, errorBody: '' }
    stream.on('response', headers => (received.fields = headers))
    stream.on('trailers', trailers => Object.assign(received.fields, trailers))
    stream.on('data', (chunk: Buffer) => {
      if (Number(received.fields[':status']) >= 400 && received.bodyBytes < maxErrorBodyBytes)
        received.errorBody += chunk.toString('utf8', 0, maxErrorBodyBytes - received.bodyBytes)
      received.bodyBytes += chunk.length
    })
    stream.on('error', error => (received.error = error))
    stream.on('close', () => {
      if (stream !== this.#stream) return
      this.#stream = undefined
      const isUnprocessed = stream.rstCode === constants.NGHTTP2_REFUSED_STREAM || (stream.id ?? Infinity) > session.lastStreamId
      // If the server has accepted other requests before its GOAWAY, the run makes progress, and only the timeout limits the attempts.
      const hasServedOthers = session.lastStreamId > 0 && session.lastStreamId < Infinity
      if (isUnprocessed && (hasServedOthers || attempt <= target.streams + 1)) this.write(attempt + 1)
      else this.#conclude(stream, session, received)
    })
    if (target.body.length > 0) stream.end(target.body)
  }

  protected abort(): void {
    this.#stream?.close(constants.NGHTTP2_CANCEL)
    this.#stream = undefined
  }

  #conclude({ rstCode }: ClientHttp2Stream, session: Session, { fields, bodyBytes, errorBody, error }: Received): void {
    const { isGrpc, headers } = this.#connection.target
    const {
      ':status': status,
      'grpc-status': code,
      'grpc-message': message = '',
      'content-length': length,
      [servedByHeader]: servedBy,
    } = fields as Record<string, string | undefined>
    if (!session.isConnected) return this.fail('connect', (error?.cause as Error | undefined)?.message ?? closedEarly)
    if (!session.hasSettings) return this.fail('malformed', 'the server did not answer with HTTP/2; if it speaks HTTP/1.1, use --http1')
    if (status === undefined || rstCode !== constants.NGHTTP2_NO_ERROR) {
      const isReset =
        error === undefined ? !session.http2.closed && !session.http2.destroyed : 'code' in error && error.code === 'ERR_HTTP2_STREAM_ERROR'
      return isReset
        ? this.fail('reset', error?.message ?? `the stream was reset with code ${rstCode}`)
        : this.fail('closed', error?.message ?? closedEarly)
    }
    const hasBody = headers[':method'] !== 'HEAD' && Number(status) !== 304
    if (hasBody && bodyBytes < Number(length)) return this.fail('reset', 'the stream was reset before the response ended')
    if (isGrpc && code === undefined && Number(status) < 400)
      return this.fail('malformed', `a response with status ${status} has no grpc-status`)
    const grpc = code === undefined ? undefined : { status: code, message }
    this.answer({ status: Number(status), grpc, servedBy, errorBody, bodyBytes })
  }
}
