/**
 * Sends an HTTP/2 request over an HTTP/1.1 connection, so that browsers can call services that speak only HTTP/1.1. The body is framed
 * here, never by the client: with a Content-Length that the client's stream enforces, or in chunks. The connection is reused only after a
 * complete request and response.
 */
import { unreachedHeader } from '../http1/app-unreached.ts'
import { BodyReader } from '../http1/body.ts'
import { GrowingBuffer } from '../http1/growing-buffer.ts'
import { ResponseHead } from '../http1/head.ts'
import { defaultHttp1Limits } from '../http1/limits.ts'
import type { UpstreamStream } from '../http1/request-handler.ts'
import { StreamListeners, type UpstreamOwner } from '../http1/stream-listeners.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import type { Carrier, CarrierStream } from './carrier.ts'
import type { RequestFields } from './fields.ts'
import { errorCode } from './wire/frames.ts'
import type { EndedBy, StreamOwner } from './wire/stream.ts'

/** The upstream is paused while the client has more than this many response bytes left to read. */
const maxUnreadBytes = 64 * 1024
const ofConnection = new Set(['connection', 'keep-alive', 'transfer-encoding', 'upgrade', 'proxy-connection'])
const expectsBody = new Set(['POST', 'PUT', 'PATCH'])
const connectionLogin = /^(?:ntlm|negotiate)\b/i
const fieldName = /^[!#$%&'*+.^_`|~0-9a-z-]+$/
const nothing = Buffer.alloc(0)
/** Parsers available for reuse, from carriers that were released after a complete response. */
const freeParsers: { head: ResponseHead; body: BodyReader }[] = []
const maxFreeParsers = 128

/**
 * False if a field has a name that HTTP/2 allows and HTTP/1.1 does not. Values need no check: line breaks were refused when the header
 * block was decoded.
 */
export function fitsHttp1(headers: readonly string[]): boolean {
  for (let i = 0; i < headers.length; i += 2) if (!fieldName.test(headers[i]!)) return false
  return true
}

export class Http1Carrier implements Carrier, CarrierStream, UpstreamOwner {
  readonly stream: ByteStream
  readonly own: boolean
  readonly isAvoided = false
  readonly isClosing = false
  private readonly upstream: UpstreamStream
  private readonly listeners: StreamListeners
  private readonly head: ResponseHead
  private readonly body: BodyReader
  /** The response head while it is incomplete. */
  private partial: GrowingBuffer | undefined
  private owner: StreamOwner | undefined
  private method = ''
  private isChunked = false
  private requestEnded = false
  private hasFinalHead = false
  private isReusable = false
  /** The request authenticates the connection (NTLM, Negotiate), so the connection must not be reused for another client. */
  private isPrivate = false
  /** Request bytes that wait for `drain`. */
  private unsent = 0
  private unread = 0

  constructor(upstream: UpstreamStream) {
    const free = freeParsers.pop()
    this.head = free?.head ?? new ResponseHead(defaultHttp1Limits)
    this.body = free?.body ?? new BodyReader(defaultHttp1Limits, true)
    this.upstream = upstream
    this.stream = upstream.stream
    this.own = upstream.appUnreached !== undefined
    this.listeners = StreamListeners.of(upstream.stream)
  }

  request(fields: RequestFields, end: boolean, owner: StreamOwner): CarrierStream | undefined {
    if (this.listeners.ended || !this.stream.writable) return undefined
    const { method, headers } = fields
    let text = `${method} ${fields.target} HTTP/1.1\r\nhost: ${fields.authority}\r\n`
    for (let i = 0; i < headers.length; i += 2) {
      const name = headers[i]!
      if (name === 'authorization') this.isPrivate ||= connectionLogin.test(headers[i + 1]!)
      if (name !== 'te') text += `${name}: ${headers[i + 1]!}\r\n`
    }
    this.isChunked = !end && fields.length < 0
    if (this.isChunked) text += 'transfer-encoding: chunked\r\n'
    else if (fields.length < 0 && expectsBody.has(method)) text += 'content-length: 0\r\n'
    this.method = method
    this.requestEnded = end
    this.owner = owner
    this.listeners.owner = this
    this.head.begin()
    this.stream.write(`${text}\r\n`, 'latin1')
    return this
  }

  release(): void {
    this.listeners.owner = undefined
    if (!this.isReusable) return this.upstream.destroy()
    if (this.stream.isPaused()) this.stream.resume()
    const { head, body } = this
    const { keepAliveSeconds } = head
    if (freeParsers.length < maxFreeParsers) freeParsers.push({ head, body })
    this.upstream.release(keepAliveSeconds < 0 ? undefined : keepAliveSeconds)
  }

  suspect(): void {}

  appUnreached(): boolean {
    return this.upstream.appUnreached?.() === true
  }

  get isBlocked(): boolean {
    return this.unsent > 0
  }

  sendData(bytes: Buffer, end: boolean): number {
    const { length } = bytes
    if (this.owner === undefined || this.requestEnded) return length
    if (length > 0) {
      if (this.isChunked) this.stream.write(`${length.toString(16)}\r\n`, 'latin1')
      this.listeners.writer.write(bytes)
      if (this.isChunked) this.stream.write('\r\n', 'latin1')
    }
    if (end) this.endRequest('')
    if (!this.stream.writableNeedDrain) return length
    this.unsent += length
    return 0
  }

  sendTrailers(fields: readonly string[]): void {
    let text = ''
    if (fitsHttp1(fields)) for (let i = 0; i < fields.length; i += 2) text += `${fields[i]!}: ${fields[i + 1]!}\r\n`
    this.endRequest(text)
  }

  end(): void {
    this.endRequest('')
  }

  reset(code: number): void {
    this.close(code, 'us')
  }

  /** Does nothing, because the body reader already enforces the Content-Length. */
  expect(): void {}

  consumed(length: number): void {
    this.unread -= length
    if (this.owner !== undefined && this.unread <= maxUnreadBytes / 2 && this.stream.isPaused()) this.stream.resume()
  }

  upstreamData(chunk: Buffer): void {
    let bytes = chunk
    while (!this.hasFinalHead && this.owner !== undefined && bytes.length > 0) bytes = this.readHead(bytes)
    const { body } = this
    for (let at = 0; at < bytes.length && this.owner !== undefined;) {
      at = body.read(bytes, at, bytes.length)
      if (at < 0) return this.close(errorCode.internalError, 'fault')
      const data = bytes.subarray(body.from, body.to)
      if (body.done) return this.endResponse(data, at === bytes.length)
      this.deliver(data, false)
    }
    if (this.owner !== undefined && this.unread > maxUnreadBytes) this.stream.pause()
  }

  upstreamEnd(): void {
    if (this.hasFinalHead) this.body.finish()
    if (this.hasFinalHead && this.body.done) this.endResponse(nothing, false)
    else this.upstreamClosed()
  }

  upstreamClosed(): void {
    this.close(errorCode.internalError, 'session')
  }

  upstreamDrain(): void {
    const { unsent } = this
    this.unsent = 0
    if (unsent > 0) this.owner?.sent(unsent)
  }

  private endRequest(trailers: string): void {
    if (this.owner === undefined || this.requestEnded) return
    this.requestEnded = true
    if (this.isChunked) this.stream.write(`0\r\n${trailers}\r\n`, 'latin1')
  }

  /** Parses a response head and passes it to the owner. Returns the bytes after the head, or none while it is incomplete. */
  private readHead(chunk: Buffer): Buffer {
    const { head, partial } = this
    partial?.append(chunk, 0, chunk.length)
    const bytes = partial?.bytes() ?? chunk
    const at = head.parse(bytes, 0, bytes.length, this.method)
    if (at === 0 && partial === undefined) (this.partial = new GrowingBuffer()).append(chunk, 0, chunk.length)
    if (at === 0) return nothing
    this.partial = undefined
    // The owner treats a header list without a status as a malformed response.
    if (at < 0) {
      this.tell([], true)
      return nothing
    }
    const fields = [':status', String(head.status)]
    const { headers } = head
    for (let i = 0; i < headers.length; i += 2) if (!ofConnection.has(headers[i]!)) fields.push(headers[i]!, headers[i + 1]!)
    if (head.unreached) fields.push(unreachedHeader, '1')
    this.hasFinalHead = head.status >= 200
    const isComplete = this.hasFinalHead && head.framing === 'none'
    if (this.hasFinalHead) this.body.begin(head.framing, head.contentLength, false)
    else head.begin()
    if (isComplete) this.keepIf(at === bytes.length)
    this.tell(fields, isComplete)
    if (isComplete) this.close(errorCode.noError, 'both')
    return bytes.subarray(at)
  }

  private endResponse(last: Buffer, isAllRead: boolean): void {
    this.keepIf(isAllRead)
    const trailers = this.head.framing === 'chunked' ? trailerFields(this.body.trailer) : []
    this.deliver(last, trailers.length === 0)
    if (trailers.length > 0) this.tell(trailers, true)
    this.close(errorCode.noError, 'both')
  }

  private keepIf(isAllRead: boolean): void {
    this.isReusable = isAllRead && this.requestEnded && this.head.keepAlive && !this.isPrivate && !this.listeners.ended
  }

  private deliver(bytes: Buffer, end: boolean): void {
    if (bytes.length === 0 && !end) return
    this.unread += bytes.length
    this.owner?.data(bytes, end)
  }

  private tell(fields: string[], end: boolean): void {
    this.owner?.headers({ fields, sensitive: undefined, tooLarge: 0 }, end)
  }

  private close(code: number, by: EndedBy): void {
    const { owner } = this
    this.owner = undefined
    owner?.closed(code, by)
  }
}

/** Splits trailer lines into names and values. The body reader must have validated the lines. */
function trailerFields(text: string): string[] {
  return text.split('\r\n').flatMap(line => {
    const colon = line.indexOf(':')
    return colon < 0 ? [] : [line.slice(0, colon).toLowerCase(), line.slice(colon + 1).replace(/^[ \t]+|[ \t]+$/g, '')]
  })
}
