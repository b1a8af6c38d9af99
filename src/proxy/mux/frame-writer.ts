/** Writes the frames of a session. io/frame-batcher.ts decides when they are sent. */
import { FrameBatcher } from '../io/frame-batcher.ts'
import { writeLatin1 } from '../../lib/node-internals/latin1.ts'
import { frame, headerBytes, writeHeader } from './frames.ts'

export class FrameWriter extends FrameBatcher {
  /** Writes a frame without payload. */
  control(type: number, flags: number, streamId: number, length: number): void {
    if (this.ending) return
    const batch = this.batchFor(headerBytes)
    writeHeader(batch.bytes, batch.length, type, flags, streamId, length)
    this.filled(batch, headerBytes, 1)
  }

  proof(payload: Buffer): void {
    if (this.ending) return
    const batch = this.batchFor(headerBytes + payload.length)
    writeHeader(batch.bytes, batch.length, frame.proof, 0, 0, payload.length)
    batch.bytes.set(payload, batch.length + headerBytes)
    this.filled(batch, headerBytes + payload.length, 1)
  }

  /** Writes the bytes [start, end) in as few frames as possible. `flags` belong to the first one. Text is latin1. */
  data(flags: number, streamId: number, data: string | Buffer, start: number, end: number): void {
    let at = start
    while (at < end && !this.ending) {
      // Data that does not fit goes into the next batch rather than being split.
      const batch = this.batchFor(headerBytes + end - at)
      const size = Math.min(end - at, batch.room - headerBytes)
      writeHeader(batch.bytes, batch.length, frame.data, at === start ? flags : 0, streamId, size)
      const into = batch.length + headerBytes
      if (typeof data === 'string') writeLatin1(batch.bytes, data.slice(at, at + size), into)
      else if (size === data.length) batch.bytes.set(data, into)
      else data.copy(batch.bytes, into, at, at + size)
      this.filled(batch, headerBytes + size, 1)
      at += size
    }
  }
}
