/**
 * The sending side of a connection with many streams. The frames of one turn of the event loop are collected in a batch and written
 * together, as one TLS record where they fit. A TLS record costs more than its content, so if recent batches had several messages, a batch
 * waits for further turns as long as each turn adds messages. If recent batches had only one message, a batch on a TLS connection is
 * written as soon as the read that caused it has been handled. Only one write is in flight at a time, because the underlying stream would
 * copy any further write.
 */
import type { Duplex } from 'node:stream'
import { DirectWriter } from '../../lib/node-internals/direct-writer.ts'
import { afterRead } from '../../lib/node-internals/read-buffer.ts'
import { Batch } from './batch.ts'

export interface BatchLimits {
  /** Writers have to wait while more bytes than this are unsent. */
  maxUnsentBytes: number
  /** A batch of this size is written without waiting for the end of the turn. */
  flushBytes: number
}

/**
 * A batch waits for more messages if recent batches had at least `fromMessages` on average. It waits for at most `maxTurns` turns of the
 * event loop. `weight` is the weight of the latest batch in the moving average.
 */
const delay = { fromMessages: 1.3, weight: 1 / 8, maxTurns: 4 } as const

/**
 * While the connections of the process have more than `fromBytes` unsent, memory is scarce. Batches are then smaller, and writers wait
 * sooner, which costs a bulk transfer some CPU.
 */
export const scarceLimits = { fromBytes: 4 * 1024 * 1024, maxUnsentBytes: 64 * 1024, flushBytes: 64 * 1024 }

let unsentOfProcess = 0
const isScarce = () => unsentOfProcess > scarceLimits.fromBytes

export class FrameBatcher {
  /** Too many bytes are unsent: writers wait for `onRoom`. */
  congested = false
  /** Bytes that the connection has not written yet. */
  pending = 0
  /** Bytes that the connection has written. */
  written = 0
  /** The connection was half-closed: nothing more may be written. */
  protected ending = false
  private readonly socket: Duplex
  private readonly writer: DirectWriter
  private readonly isEncrypted: boolean
  private readonly usualLimits: BatchLimits
  private readonly onRoom: () => void
  /** Full batches, in order, before the one being filled. */
  private readonly full: Batch[] = []
  private batch: Batch | undefined
  private writing: Batch | undefined
  private scheduled = false
  /** `pending` is part of `unsentOfProcess` until the connection closes. */
  private isOpen: boolean
  /** State of the current batch: its number of messages now and one turn ago, and the turns that it has waited. */
  private messages = 0
  private messagesBefore = 0
  private turns = 0
  /** Moving average of messages in a batch. */
  private usualMessages = 1

  constructor(socket: Duplex, limits: BatchLimits, onRoom: () => void) {
    this.socket = socket
    this.writer = new DirectWriter(socket, () => this.wrote())
    this.isEncrypted = 'encrypted' in socket
    this.usualLimits = limits
    this.onRoom = onRoom
    this.isOpen = !socket.destroyed
    socket.once('close', () => {
      if (this.isOpen) unsentOfProcess -= this.pending
      this.isOpen = false
    })
  }

  private get limits(): BatchLimits {
    return isScarce() ? scarceLimits : this.usualLimits
  }

  /** Writes the current batch now. */
  flush(): void {
    if (!this.writing) this.writeNext()
  }

  /** Half-closes the connection after all pending bytes. */
  end(): void {
    if (this.ending) return
    this.ending = true
    this.flush()
  }

  /** Returns a batch with room for `bytes` contiguous bytes, or an empty batch if none is that large. */
  protected batchFor(bytes: number): Batch {
    let batch = (this.batch ??= Batch.take(isScarce()))
    if (batch.room < bytes) batch = this.batch = batch.enlarged(isScarce())
    if (batch.room >= bytes || batch.length === 0) return batch
    this.full.push(batch)
    this.batch = undefined
    return this.batchFor(bytes)
  }

  /** Called after writing into the batch. `messages` counts the messages, or last parts of them, that were added. */
  protected filled(batch: Batch, bytes: number, messages: number): void {
    batch.length += bytes
    this.addPending(bytes)
    this.messages += messages
    if (this.pending > this.limits.maxUnsentBytes) this.congested = true
    if (batch.length >= this.limits.flushBytes) this.flush()
    else if (!this.scheduled) {
      this.scheduled = true
      const isAlone = this.isEncrypted && !this.writing && this.usualMessages < delay.fromMessages
      if (!isAlone || !afterRead(this.flushAlone)) setImmediate(this.flushScheduled)
    }
  }

  /**
   * Writes a batch right after the read that caused it. The average of messages per batch is not updated yet: a TLS write completes at the
   * end of the turn, and messages that arrive until then could have shared the batch, so they are counted with it.
   */
  private readonly flushAlone = (): void => {
    this.scheduled = false
    this.flush()
  }

  private addPending(bytes: number): void {
    this.pending += bytes
    if (this.isOpen) unsentOfProcess += bytes
  }

  private countBatch(): void {
    this.usualMessages += (this.messages - this.usualMessages) * delay.weight
    this.messages = this.messagesBefore = this.turns = 0
  }

  private readonly flushScheduled = (): void => {
    const { messages } = this
    if (this.usualMessages >= delay.fromMessages && this.turns < delay.maxTurns && messages > this.messagesBefore) {
      this.turns += 1
      this.messagesBefore = messages
      setImmediate(this.flushScheduled)
      return
    }
    this.scheduled = false
    this.countBatch()
    this.flush()
  }

  private writeNext(): void {
    let batch = this.full.shift()
    if (batch === undefined) {
      batch = this.batch
      this.batch = undefined
    }
    if (batch === undefined) {
      if (this.ending) this.socket.end()
      return
    }
    this.writing = batch
    this.writer.write(batch.content)
  }

  private wrote(): void {
    const batch = this.writing!
    this.writing = undefined
    this.addPending(-batch.length)
    this.written += batch.length
    batch.giveBack()
    if (!this.scheduled && this.messages > 0) this.countBatch()
    this.writeNext()
    if (!this.congested || this.pending > this.limits.maxUnsentBytes / 2) return
    this.congested = false
    this.onRoom()
  }
}
