/**
 * Event listeners on an upstream stream. They are attached once and pass events to the request that currently uses the stream. Data on an
 * idle stream, such as a late or unsolicited response, destroys it, so that it can never reach another request.
 */
import { Socket } from 'node:net'
import { RawSocket } from '../../lib/node-internals/raw-socket.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import type { SharedBufferReader } from '../../lib/node-internals/read-buffer.ts'
import { WriteCoalescer } from '../io/write-coalescer.ts'
import { readAfterFailedWrite } from '../io/write-failure.ts'

export interface UpstreamOwner {
  upstreamData(chunk: Buffer): void
  upstreamEnd(): void
  upstreamClosed(): void
  upstreamDrain(): void
}

const slot = Symbol('isthmus.http1.link')

export class StreamListeners {
  /** Writer for bodies. Heads and other text are written to the stream directly. */
  readonly writer: WriteCoalescer
  owner: UpstreamOwner | undefined
  /** The upstream has ended its half. */
  ended = false

  private constructor(stream: ByteStream) {
    this.ended = stream.readableEnded
    this.writer = new WriteCoalescer(stream)
    if (stream instanceof Socket || stream instanceof RawSocket) readAfterFailedWrite(stream)
    const reader: ByteStream & SharedBufferReader = stream
    reader.acceptsSharedBuffer = true
    stream.on('data', (chunk: Buffer) => {
      if (this.owner === undefined) stream.destroy()
      else this.owner.upstreamData(chunk)
    })
    stream.on('end', () => {
      this.ended = true
      if (this.owner === undefined) stream.destroy()
      else this.owner.upstreamEnd()
    })
    // Errors need no handling here, because a `close` event always follows.
    stream.on('error', () => {})
    stream.on('close', () => {
      this.ended = true
      this.owner?.upstreamClosed()
    })
    stream.on('drain', () => this.owner?.upstreamDrain())
  }

  static of(stream: ByteStream): StreamListeners {
    const holder = stream as ByteStream & { [slot]?: StreamListeners }
    return (holder[slot] ??= new StreamListeners(stream))
  }
}
