/**
 * The sending half of a raw socket. Bytes are copied into pooled blocks, because the handle keeps a reference to any bytes that the kernel
 * does not accept at once. One write is in flight at a time.
 */
import { Block, blockBytes } from './block-pool.ts'
import type { StreamHandle } from './handles.ts'
import { writeLatin1 } from './latin1.ts'
import { streamBinding, type WriteRequest } from './stream-binding.ts'

export interface WriterOwner {
  /** Called when everything is written after a write had to wait. Never called from within a method of the writer. */
  flushed(): void
  /** Called when a write has failed. The remaining bytes were discarded. */
  writeFailed(status: number): void
}

/** A write request that is reused until a write has to wait. A write that completes at once does not use it up. */
let spareRequest: WriteRequest | undefined

export class HandleWriter {
  /** Bytes that are queued or in flight. */
  length = 0
  /** True while a write waits, because the kernel's buffer is full. */
  isWriting = false
  private readonly handle: StreamHandle
  private readonly owner: WriterOwner
  private first: Block | undefined
  private last: Block | undefined
  private isDiscarded = false
  private corks = 0
  private firstWrites = 0

  constructor(handle: StreamHandle, owner: WriterOwner) {
    this.handle = handle
    this.owner = owner
  }

  /** Writes bytes or latin1 text. Even an empty write reaches the kernel, and so reveals a reset. */
  write(data: string | Buffer): void {
    const isDirect = this.length === 0 && !this.isWriting && (this.corks === 0 || data.length === 0)
    this.length += data.length
    if (isDirect && (typeof data === 'string' || data.length === 0)) return this.send(typeof data === 'string' ? data : '')
    for (let at = 0; at < data.length;) {
      const block = this.last !== undefined && this.last.room > 0 ? this.last : this.addBlock(isDirect ? data.length : blockBytes)
      const size = Math.min(data.length - at, block.room)
      if (typeof data === 'string') writeLatin1(block.bytes, data.slice(at, at + size), block.length)
      else block.bytes.set(size === data.length ? data : data.subarray(at, at + size), block.length)
      block.length += size
      at += size
    }
    if (this.corks === 0) return this.flush()
    while (this.first?.length === blockBytes && !this.isWriting) this.send(this.shift())
  }

  /** Until `uncork`, only full blocks start a write. */
  cork(): void {
    this.corks += 1
  }

  uncork(): void {
    if (this.corks > 0 && --this.corks === 0) this.flush()
  }

  flush(): void {
    while (this.first !== undefined && !this.isWriting) this.send(this.shift())
  }

  /** Removes and returns the bytes that are not in flight. */
  takeQueued(): Buffer[] {
    const queued: Buffer[] = []
    for (let block = this.first; block !== undefined; block = block.next) queued.push(block.bytes.subarray(0, block.length))
    this.discard()
    return queued
  }

  discard(): void {
    this.isDiscarded = true
    this.first = this.last = undefined
    this.length = 0
  }

  private addBlock(wantedBytes: number): Block {
    const block = Block.take(wantedBytes)
    if (this.last === undefined) this.first = block
    else this.last.next = block
    return (this.last = block)
  }

  private shift(): Block {
    const block = this.first!
    this.first = block.next
    if (this.first === undefined) this.last = undefined
    return block
  }

  private send(data: string | Block): void {
    const { handle } = this
    const binding = streamBinding!
    // Set TCP_NODELAY only at the second write. Nagle's algorithm never delays the first write, so most short connections save a system
    // call.
    if (this.firstWrites < 2 && ++this.firstWrites === 2) handle.setNoDelay?.(true)
    const request = (spareRequest ??= new binding.WriteWrap())
    const status =
      typeof data === 'string'
        ? handle.writeLatin1String(request, data)
        : handle.writeBuffer(request, new Uint8Array(data.memory, 0, data.length))
    if (status === 0 && binding.streamBaseState[binding.kLastWriteWasAsync] === 0) return this.sent(data)
    spareRequest = undefined
    if (status === 0) this.awaitWrite(request, data)
    else this.fail(status)
  }

  private awaitWrite(request: WriteRequest, data: string | Block): void {
    this.isWriting = true
    request.oncomplete = status => {
      this.isWriting = false
      if (this.isDiscarded) return
      if (status < 0) return this.fail(status)
      this.sent(data)
      this.flush()
      if (this.length === 0 && !this.isDiscarded) this.owner.flushed()
    }
  }

  private sent(data: string | Block): void {
    this.length -= data.length
    if (typeof data !== 'string') data.release()
  }

  private fail(status: number): void {
    this.discard()
    this.owner.writeFailed(status)
  }
}
