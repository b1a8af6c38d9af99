/**
 * Finds where a message body ends (RFC 9112 6 and 7) and which of its bytes to forward, without copying them. Only validated bytes are
 * forwarded, and nothing after the end of the message. With `keepFraming`, a chunked body is forwarded with its chunk framing but without
 * chunk extensions. Without it, only the chunk data is forwarded, as HTTP/1.0 receivers need.
 */
import { CR, hexByte, LF, SP, valueEnd } from './chars.ts'
import type { Framing } from './head.ts'
import type { Http1Limits } from './limits.ts'
import { bad } from './refusals.ts'
import { Trailers } from './trailers.ts'

const sizeState = 0
const extensionState = 1
const sizeLfState = 2
const dataState = 3
const dataCrState = 4
const dataLfState = 5
const trailerState = 6
const sizeCrState = 7

/** Most hexadecimal digits of a chunk size. More could exceed 2^53. */
const sizeDigits = 13

export class BodyReader {
  /** The bytes to forward after the last `read`: from `from` to `to`, possibly none. */
  from = 0
  to = 0
  /** The message is complete. */
  done = true
  /** Trailer lines and the final blank line, if they are not part of the forwarded bytes. */
  trailer = ''
  private kind: Framing = 'none'
  private keepFraming = true
  /** Bytes left in the body, or in the current chunk. */
  private remaining = 0
  private state = sizeState
  private size = 0
  private digits = 0
  private extensionBytes = 0
  private trailers: Trailers | undefined
  /** The trailers are being parsed. */
  private collecting = false
  private readonly limits: Http1Limits
  /** True for the body of a response, which may have spaces after a chunk size. The spaces are dropped like chunk extensions. */
  private readonly isResponse: boolean

  constructor(limits: Http1Limits, isResponse = false) {
    this.limits = limits
    this.isResponse = isResponse
  }

  begin(kind: Framing, length: number, keepFraming: boolean): void {
    this.kind = kind
    this.done = kind === 'none'
    this.remaining = kind === 'length' ? length : 0
    this.from = this.to = 0
    if (kind !== 'chunked') return
    this.keepFraming = keepFraming
    this.trailer = ''
    this.collecting = false
    this.state = sizeState
    this.size = this.digits = this.extensionBytes = 0
  }

  /** Trailer text that the caller must write after the body; empty if there is none. */
  get trailerToSend(): string {
    return this.kind === 'chunked' && this.keepFraming ? this.trailer : ''
  }

  /**
   * Reads body bytes from `at`. Returns the position after them, or a negative refusal code (refusals.ts). After each call, forward the
   * bytes from `from` to `to`, and call again unless `done` or at `end`.
   */
  read(buffer: Buffer, at: number, end: number): number {
    if (this.kind === 'length') {
      const left = end - at
      const take = this.remaining < left ? this.remaining : left
      this.remaining -= take
      this.done = this.remaining === 0
      this.from = at
      return (this.to = at + take)
    }
    if (this.kind === 'chunked') return this.chunked(buffer, at, end)
    this.from = at
    return (this.to = this.kind === 'until-close' ? end : at)
  }

  /** Called when the connection ends, which completes an until-close body. */
  finish(): void {
    if (this.kind === 'until-close') this.done = true
  }

  private chunked(buffer: Buffer, start: number, end: number): number {
    let at = start
    this.from = this.to = at
    while (at < end) {
      if (this.state === dataState) {
        const left = end - at
        const take = this.remaining < left ? this.remaining : left
        this.remaining -= take
        if (this.remaining === 0) this.state = dataCrState
        if (!this.keepFraming) {
          this.from = at
          return (this.to = at + take)
        }
        at += take
      } else if (this.state === trailerState) {
        if (this.keepFraming) this.to = at
        return this.ending(buffer, at, end)
      } else {
        const before = this.state
        at = this.framing(buffer, at, end)
        if (at < 0) return at
        if (!this.keepFraming) continue
        if (before === extensionState) this.from = this.to = at
        else if (this.state === extensionState) return (this.to = at)
      }
    }
    if (this.keepFraming) this.to = at
    else this.from = this.to = at
    return at
  }

  /** Parses one step of the chunk framing. */
  private framing(buffer: Buffer, start: number, end: number): number {
    let at = start
    const byte = buffer[at]!
    switch (this.state) {
      case sizeState: {
        let digit = hexByte[byte]!
        while (digit !== 0) {
          if (++this.digits > sizeDigits) return bad.chunkSize
          this.size = this.size * 16 + digit - 1
          if (++at === end) return at
          digit = hexByte[buffer[at]!]!
        }
        if (this.digits === 0) return bad.chunkSize
        if (buffer[at] === CR) {
          this.state = sizeLfState
          return at + 1
        }
        if (buffer[at] !== 59 && !(this.isResponse && buffer[at] === SP)) return bad.chunkSize
        this.state = extensionState
        return at
      }
      case extensionState: {
        at = valueEnd(buffer, at, end)
        this.extensionBytes += at - start
        if (this.extensionBytes > this.limits.chunkExtensionBytes) return bad.chunkExtension
        if (at === end) return at
        if (buffer[at] !== CR) return bad.chunkExtension
        // The carriage return is forwarded with the next part.
        this.state = sizeCrState
        return at
      }
      case sizeCrState:
        this.state = sizeLfState
        return at + 1
      case sizeLfState:
        if (byte !== LF) return bad.bareCr
        this.remaining = this.size
        this.state = this.size === 0 ? trailerState : dataState
        this.size = this.digits = 0
        return at + 1
      case dataCrState:
        if (byte !== CR) return bad.chunkEnd
        this.state = dataLfState
        return at + 1
      default:
        if (byte !== LF) return bad.chunkEnd
        this.state = sizeState
        return at + 1
    }
  }

  /** Parses the trailer section after the last chunk. Usually it is only a blank line, which is forwarded as received. */
  private ending(buffer: Buffer, at: number, end: number): number {
    if (!this.collecting && buffer[at] === CR && at + 1 < end && buffer[at + 1] === LF) {
      this.done = true
      if (this.keepFraming) this.to = at + 2
      return at + 2
    }
    if (!this.collecting) {
      this.trailers ??= new Trailers(this.limits)
      this.trailers.begin()
      this.collecting = true
    }
    const after = this.trailers!.take(buffer, at, end)
    if (after >= 0 && this.trailers!.complete) {
      this.done = true
      this.trailer = this.trailers!.forwarded()
    }
    return after
  }
}
