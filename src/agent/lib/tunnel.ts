/**
 * Wraps an HTTP/2 stream as a connection for node:http, on the client or the server. The wrapper is needed because node:http writes
 * strings, which node:http2 does not send completely, and calls socket methods that HTTP/2 streams lack.
 */
import { constants, type Http2Stream, type IncomingHttpStatusHeader } from 'node:http2'
import { Duplex } from 'node:stream'

/** Size of one write. The session's memory limit must hold one such piece for each tunnel that the session may have. */
const pieceBytes = 64 * 1024
/** How long the server gets to close its side of a tunnel before the stream is reset. */
const leaveMs = 5000
const maxRefusalLength = 1024

export class Tunnel extends Duplex {
  readonly #stream: Http2Stream
  /**
   * True while the client side pauses the stream until the response headers arrive. If the session runs over a JavaScript stream instead of
   * a socket, node:http2 would otherwise emit data before the headers.
   */
  #awaitsResponse: boolean

  constructor(stream: Http2Stream) {
    super({ allowHalfOpen: true })
    this.#stream = stream
    // The body of a refused CONNECT is the reason for the refusal, not a tunnelled HTTP response.
    let refusal: string | undefined
    const refused = () => (refusal === undefined ? undefined : new Error(refusal || 'the server refused the connection'))
    this.#awaitsResponse = stream.session?.type === constants.NGHTTP2_SESSION_CLIENT
    if (this.#awaitsResponse) stream.pause()
    stream.once('response', (headers: IncomingHttpStatusHeader) => {
      refusal = headers[':status'] === 200 ? undefined : ''
      this.#awaitsResponse = false
      stream.resume()
    })
    stream.on('data', (chunk: Buffer) => {
      if (refusal !== undefined) refusal = `${refusal}${chunk.toString()}`.slice(0, maxRefusalLength)
      else if (!this.push(chunk)) stream.pause()
    })
    stream.on('end', () => (refusal === undefined ? this.push(null) : this.destroy(refused())))
    stream.on('error', error => this.destroy(error))
    stream.on('close', () => this.destroy(refused()))
    stream.on('timeout', () => this.emit('timeout'))
  }

  override _read(): void {
    if (!this.#awaitsResponse) this.#stream.resume()
  }

  override _write(chunk: Buffer, _encoding: BufferEncoding, done: (error?: Error | null) => void): void {
    this.#send(chunk, done)
  }

  override _writev(chunks: { chunk: Buffer }[], done: (error?: Error | null) => void): void {
    this.#send(Buffer.concat(chunks.map(each => each.chunk)), done)
  }

  /**
   * Writes in pieces, each after the previous one was sent. A session refuses new streams while more than its `maxSessionMemory` is queued
   * in node:http2.
   */
  #send(bytes: Buffer, done: (error?: Error | null) => void): void {
    const rest = bytes.subarray(pieceBytes)
    this.#stream.write(bytes.subarray(0, pieceBytes), error => (error || rest.length === 0 ? done(error) : this.#send(rest, done)))
  }

  override _final(done: () => void): void {
    this.#stream.end(done)
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    const stream = this.#stream
    if (error || stream.destroyed || stream.session?.type !== constants.NGHTTP2_SESSION_CLIENT) stream.destroy()
    else this.#leave()
    done(error)
  }

  /**
   * Ends the stream without a reset, like a connection that its client closes: the server ends its side, too. node:http2 closes the whole session of a client
   * that resets more than 33 streams a second.
   */
  #leave(): void {
    const stream = this.#stream
    const closeTimer = setTimeout(() => stream.destroy(), leaveMs).unref()
    stream.once('close', () => clearTimeout(closeTimer))
    stream.removeAllListeners('data').resume()
    stream.end()
  }

  setTimeout(ms: number, listener?: () => void): this {
    // As for a socket, 0 removes the listener: node:http does that after each request.
    if (listener && ms === 0) this.off('timeout', listener)
    else if (listener) this.once('timeout', listener)
    if (!this.#stream.destroyed) this.#stream.setTimeout(ms)
    return this
  }

  setNoDelay(): this {
    return this
  }

  setKeepAlive(): this {
    return this
  }

  ref(): this {
    return this
  }

  unref(): this {
    return this
  }
}
