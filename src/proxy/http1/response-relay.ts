/**
 * Forwards a response from the upstream to the client: interim responses, then the final head with the first body bytes in one write,
 * then the body. A head is written only after it and the body bytes received with it were checked.
 */
import { resetOnCrash } from '../../lib/node-internals/abortive-close.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { WriteCoalescer } from '../io/write-coalescer.ts'
import { BodyReader } from './body.ts'
import { ResponseHead, type RequestHead } from './head.ts'
import type { Http1Limits } from './limits.ts'
import { GrowingBuffer } from './growing-buffer.ts'
import { InterimRate } from './interim-rate.ts'
import { refusalOf } from './refusals.ts'
import { sliceForWrite, writeChunk, writeHead } from './writer.ts'

/**
 * Receives the events of a response. Each call may start the next request at once, so the relay must not use the state of the current one
 * afterwards.
 */
export interface ResponseReceiver {
  /** Returns true if this response is discarded because the request is repeated. */
  discardsResponse(head: ResponseHead): boolean
  /** Called before the final head is written. May edit it. Returns the `connection` line to add. */
  beginResponse(head: ResponseHead): string
  /** The response was written. `clean`: the upstream sent nothing after it. */
  responseDone(clean: boolean): void
  /** A 101 response; `rest` are the bytes received after it. */
  protocolSwitched(head: ResponseHead, rest: Buffer): void
  /** The upstream violated the protocol, before or (if `headDone`) after something was written. */
  protocolError(reason: string): void
}

export class ResponseRelay {
  readonly head: ResponseHead
  /** Response data was received. */
  hasData = false
  /** The final head was written. */
  headDone = false
  /** Body bytes forwarded, with the framing of the upstream. */
  bytes = 0
  private readonly body: BodyReader
  private readonly partial = new GrowingBuffer()
  private readonly request: RequestHead
  private readonly client: ByteStream
  private readonly writer: WriteCoalescer
  private readonly receiver: ResponseReceiver
  private readonly limits: Http1Limits
  /** The body ends with the upstream connection and is sent to the client in chunks. */
  private rechunk = false
  private interims: InterimRate | undefined
  /** The first byte of the next head was sent by `probeClient`. */
  private isAhead = false

  constructor(request: RequestHead, client: ByteStream, receiver: ResponseReceiver, limits: Http1Limits) {
    this.request = request
    this.client = client
    this.writer = new WriteCoalescer(client)
    this.receiver = receiver
    this.limits = limits
    this.head = new ResponseHead(limits)
    this.body = new BodyReader(limits, true)
  }

  /** Must be called before each response. */
  begin(): void {
    this.hasData = this.headDone = this.rechunk = false
    this.bytes = 0
    this.interims = undefined
    this.partial.clear()
    this.head.begin()
  }

  /** True if only the close of the client's connection marks the end of the body. */
  get endsWithConnection(): boolean {
    return this.request.version === 0 && (this.head.framing === 'until-close' || this.head.framing === 'chunked')
  }

  /**
   * Tests whether a half-closed client is still there, by sending the `H` that every response starts with. A client that has closed its
   * socket resets the connection; any other client sees an unchanged response.
   */
  probeClient(): void {
    if (this.headDone || this.isAhead) return
    this.isAhead = true
    this.client.write('H', 'latin1')
  }

  /** Returns the part of a head that remains to be written, without the byte that `probeClient` may have sent. */
  unsent(head: string): string {
    if (!this.isAhead) return head
    this.isAhead = false
    return head.slice(1)
  }

  /** Handles bytes from the upstream, and pauses it while the client does not read. */
  data(chunk: Buffer, upstream: ByteStream): void {
    if (this.headDone) {
      this.forward(chunk, 0, chunk.length, upstream)
      return
    }
    this.hasData = true
    if (this.partial.length === 0) this.heads(chunk, upstream)
    else {
      this.partial.append(chunk, 0, chunk.length)
      this.heads(this.partial.bytes(), upstream)
    }
  }

  /** Handles the end of the upstream connection. Returns true if this completes the response. */
  end(): boolean {
    if (!this.headDone || this.head.framing !== 'until-close') return false
    this.body.finish()
    this.complete(true)
    return true
  }

  /** Parses heads up to the final one. */
  private heads(buffer: Buffer, upstream: ByteStream): void {
    const { head } = this
    const end = buffer.length
    let at = 0
    for (;;) {
      const after = head.parse(buffer, at, end, this.request.method)
      if (after < 0) {
        this.receiver.protocolError(refusalOf(after).reason)
        return
      }
      if (after === 0) {
        if (at === 0 && this.partial.length > 0) return
        this.partial.clear()
        this.partial.append(buffer, at, end)
        return
      }
      if (head.status >= 200) {
        this.final(buffer, at, after, upstream)
        return
      }
      if (head.status === 101) {
        this.receiver.protocolSwitched(head, buffer.subarray(after))
        return
      }
      const verdict = (this.interims ??= new InterimRate()).add(this.limits, this.client.writableNeedDrain, performance.now())
      if (verdict === 'flood') {
        this.receiver.protocolError('too many interim responses')
        return
      }
      // HTTP/1.0 knows no interim responses (RFC 9110 15.2).
      if (verdict === 'forward' && this.request.version === 1) this.client.write(this.unsent(head.forwarded('')), 'latin1')
      head.begin()
      at = after
    }
  }

  /** Writes the final head with the body bytes received with it, in one write. */
  private final(buffer: Buffer, base: number, start: number, upstream: ByteStream): void {
    const { head, body, client } = this
    if (head.status >= 400 && this.receiver.discardsResponse(head)) return
    const end = buffer.length
    const old = this.request.version === 0
    let more = ''
    if (old && head.chunked) head.dropFraming()
    if (old && this.endsWithConnection) resetOnCrash(client)
    if (head.framing === 'until-close' && !old) {
      this.rechunk = true
      more = 'transfer-encoding: chunked\r\n'
    }
    body.begin(head.framing, head.contentLength, !old)
    let at = start
    if (!body.done && at < end) {
      at = body.read(buffer, at, end)
      if (at < 0) {
        this.receiver.protocolError(refusalOf(at).reason)
        return
      }
    }
    more += this.receiver.beginResponse(head)
    this.headDone = true
    this.partial.clear()
    const from = at === start ? start : body.from
    const to = at === start ? start : body.to
    this.bytes = to - from
    let room: boolean
    if (this.rechunk) {
      client.cork()
      room = client.write(this.unsent(head.forwarded(more)), 'latin1')
      if (to > from) room = writeChunk(client, buffer, from, to)
      client.uncork()
    } else if (more === '' && from === start && head.verbatim && !this.isAhead) room = client.write(sliceForWrite(client, buffer, base, to))
    else room = writeHead(client, this.unsent(head.forwarded(more)), buffer, from, to, this.limits.coalesceBytes)
    if (!room) upstream.pause()
    this.forward(buffer, at, end, upstream)
  }

  private forward(buffer: Buffer, start: number, end: number, upstream: ByteStream): void {
    const { body, client } = this
    let at = start
    while (at < end && !body.done) {
      at = body.read(buffer, at, end)
      if (at < 0) {
        this.receiver.protocolError(refusalOf(at).reason)
        return
      }
      const size = body.to - body.from
      if (size === 0) continue
      this.bytes += size
      const room = this.rechunk ? writeChunk(client, buffer, body.from, body.to) : this.writer.write(buffer.subarray(body.from, body.to))
      if (!room) upstream.pause()
    }
    if (body.done) this.complete(at === end)
  }

  private complete(clean: boolean): void {
    if (this.rechunk) this.client.write('0\r\n\r\n', 'latin1')
    else if (this.body.trailerToSend !== '') this.client.write(this.body.trailerToSend, 'latin1')
    this.receiver.responseDone(clean)
  }
}
