/**
 * Presents an HTTP/2 stream as an HTTP/1.1 connection, so that HTTP/1.1 clients can call services that speak only HTTP/2. The HTTP/1.1 code
 * has already checked the request. Its head and body are converted to frames, and the response back to text; a response is discarded if one
 * of its fields is not safe in an HTTP/1.1 header line.
 */
import { Duplex } from 'node:stream'
import { BodyReader } from '../http1/body.ts'
import type { UpstreamStream } from '../http1/request-handler.ts'
import { RequestHead } from '../http1/head.ts'
import { defaultHttp1Limits } from '../http1/limits.ts'
import { GrowingBuffer } from '../http1/growing-buffer.ts'
import { unreachedHeader } from '../http1/app-unreached.ts'
import type { Carrier } from './carrier.ts'
import { readResponse, trailersOf, type ResponseHead } from './fields.ts'
import { errorCode } from './wire/frames.ts'
import type { Head } from './wire/session.ts'
import type { Http2Stream, StreamOwner } from './wire/stream.ts'
import type { Http2Session } from './wire/session.ts'

type Channel = Carrier & { readonly session: Http2Session }

/** Fields that concern only the client's connection, or that HTTP/2 expresses differently. */
const notForwarded = new Set(['host', 'transfer-encoding', 'connection', 'upgrade'])
const fieldName = /^[!#$%&'*+.^_`|~0-9a-z-]+$/
// oxlint-disable-next-line no-control-regex
const breaksLine = /[\0\r\n]/

/** Wraps a reserved stream for a single HTTP/1.1 request. */
export function asHttp1(channel: Channel): UpstreamStream {
  const stream = new Http1Stream(channel)
  return {
    stream,
    reusable: false,
    ...(channel.own && { appUnreached: () => channel.appUnreached() }),
    release: () => void stream.destroy(),
    destroy: () => void stream.destroy(),
  }
}

class Http1Stream extends Duplex {
  wasRefused = false
  private readonly channel: Channel
  /** Receives the events of the HTTP/2 stream. */
  private readonly owner: StreamOwner
  private readonly request = new RequestHead(defaultHttp1Limits)
  private readonly body = new BodyReader(defaultHttp1Limits)
  /** The request head while it is incomplete. */
  private readonly partial = new GrowingBuffer()
  private stream: Http2Stream | undefined
  /** Request bytes that wait for a window, and the callback for when they were sent. */
  private unsent = 0
  private onSent: (() => void) | undefined
  /** Response bytes that the client has not read yet. */
  private unreadBytes = 0
  private hasFinalHead = false
  private chunked = false
  private isComplete = false

  constructor(channel: Channel) {
    super()
    this.channel = channel
    this.request.begin()
    this.owner = {
      closesWindow: true,
      headers: (head, end) => this.headersIn(head, end),
      data: (bytes, end) => this.dataIn(bytes, end),
      sent: length => this.sent(length),
      closed: code => this.ended(code),
    }
  }

  override _write(chunk: Buffer, _encoding: BufferEncoding, done: (error?: Error) => void): void {
    if (this.stream !== undefined) return this.send(chunk, 0, done)
    this.partial.append(chunk, 0, chunk.length)
    const bytes = this.partial.bytes()
    const at = this.request.parse(bytes, 0, bytes.length)
    if (at === 0) return done()
    if (at < 0 || !this.sendHead()) return done(new Error('the connection accepts no more requests'))
    this.send(bytes, at, done)
  }

  override _read(): void {
    const { unreadBytes } = this
    this.unreadBytes = 0
    this.stream?.consumed(unreadBytes)
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    if (this.stream === undefined) this.channel.release()
    else this.stream.reset(errorCode.cancel)
    this.stream?.window.close()
    done(error)
  }

  /** Handles a response, an interim one, or trailers. */
  private headersIn(head: Head, end: boolean): void {
    if (this.hasFinalHead) return this.trailers(head)
    const response = readResponse(head)
    if (response === undefined || !isText(response.fields)) return void this.destroy()
    if (response.status < 200) this.push(textOf(response, []), 'latin1')
    else this.writeFinalHead(response, end)
  }

  private dataIn(bytes: Buffer, end: boolean): void {
    const { length } = bytes
    if (this.destroyed || this.isComplete) return this.stream!.consumed(length)
    let more = true
    if (length > 0) {
      if (this.chunked) this.push(`${length.toString(16)}\r\n`, 'latin1')
      more = this.push(Buffer.from(bytes))
      if (this.chunked) more = this.push('\r\n', 'latin1')
    }
    if (more) this.stream!.consumed(length)
    else this.unreadBytes += length
    if (end) this.finish('')
  }

  private sent(length: number): void {
    this.unsent -= length
    if (this.unsent > 0 || this.onSent === undefined) return
    const { onSent } = this
    this.onSent = undefined
    onSent()
  }

  private ended(code: number): void {
    this.wasRefused = code === errorCode.refusedStream && this.channel.isClosing
    this.channel.release()
    if (!this.isComplete) this.destroy()
  }

  private sendHead(): boolean {
    const { request, body } = this
    const fields = [':method', request.method, ':scheme', 'http', ':authority', request.host, ':path', request.target]
    const { headers } = request
    for (let i = 0; i < headers.length; i += 2) if (!notForwarded.has(headers[i]!)) fields.push(headers[i]!, headers[i + 1]!)
    body.begin(request.framing, request.contentLength, false)
    this.stream = this.channel.session.request(fields, undefined, body.done, this.owner)
    return this.stream !== undefined
  }

  private send(bytes: Buffer, start: number, done: (error?: Error) => void): void {
    const { body, stream } = this
    for (let at = start; at < bytes.length && !body.done;) {
      at = body.read(bytes, at, bytes.length)
      if (at < 0) return done(new Error('the body breaks its framing'))
      const length = body.to - body.from
      if (length > 0 || body.done) this.unsent += length - stream!.sendData(bytes.subarray(body.from, body.to), body.done)
    }
    if (this.unsent > 0) this.onSent = done
    else done()
  }

  private writeFinalHead(response: ResponseHead, end: boolean): void {
    const { status, length } = response
    const isBodiless = this.request.method === 'HEAD' || status === 204 || status === 304
    const framing: string[] = []
    if (!isBodiless && length < 0) framing.push(...(end ? ['content-length', '0'] : ['transfer-encoding', 'chunked']))
    if (response.unreached && this.channel.own) framing.push(unreachedHeader, '1')
    this.hasFinalHead = true
    this.chunked = !isBodiless && length < 0 && !end
    if (length >= 0 && !isBodiless) this.stream!.expect(length)
    this.push(textOf(response, framing), 'latin1')
    if (end || isBodiless) this.isComplete = true
  }

  private trailers(head: Head): void {
    const fields = trailersOf(head)
    if (fields === undefined || !isText(fields)) return void this.destroy()
    this.finish(linesOf(fields))
  }

  private finish(trailers: string): void {
    if (this.isComplete) return
    this.isComplete = true
    if (this.chunked) this.push(`0\r\n${trailers}\r\n`, 'latin1')
  }
}

function isText(fields: readonly string[]): boolean {
  return fields.every((text, i) => (i % 2 === 0 ? fieldName.test(text) : !breaksLine.test(text)))
}

function textOf({ status, fields }: ResponseHead, more: readonly string[]): string {
  return `HTTP/1.1 ${status} \r\n${linesOf(fields)}${linesOf(more)}\r\n`
}

function linesOf(fields: readonly string[]): string {
  let lines = ''
  for (let i = 0; i < fields.length; i += 2) lines += `${fields[i]!}: ${fields[i + 1]!}\r\n`
  return lines
}
