/**
 * Bounds the bytes that a process buffers for stalled readers, and divides that budget among the partners. An account is measured
 * periodically and after each `measureEveryBytes` that had to be queued, so that flowing calls cost nothing. When an account is full:
 *
 * 1. Its multiplexed and HTTP/2 sessions take no more data while they have some that waits for a reader. Its tunnels read little at a
 *    time, and its requests keep no copies for retries.
 * 2. Its new calls are refused, if it is one of the large accounts.
 * 3. Windows that were granted cannot be revoked. If they take the process to `hardFactor` times the budget, the largest account loses its
 *    largest connections.
 */
import { ChurnSet } from '../../lib/collections/churn.ts'
import { blockBytes } from '../../lib/node-internals/block-pool.ts'
import { heldBytesOf } from '../../lib/node-internals/read-gate.ts'
import { usableMemoryBytes } from '../../lib/usable-memory.ts'
import { FairShare } from '../../mesh/balance/fair-share.ts'
import type { ByteStream } from './byte-stream.ts'
import { resetStream } from './reset-stream.ts'
import { sharedTimers, type Watched } from './timer-wheel.ts'

export const bufferLimits = {
  /** The first 512 MiB do not count, because the other processes of a small host and their connections need them. */
  budgetBytes: Math.max(64 * 1024 * 1024, Math.floor((usableMemoryBytes() - 512 * 1024 * 1024) / 8)),
  measureEveryBytes: 1024 * 1024,
  /** A full account is refused new calls from this fraction of the budget on. A smaller one may be full only because of the others. */
  refusingFraction: 1 / 8,
  /** The fraction of the budget that one account may use for copies of request bodies (retry-copy.ts). */
  copiesFraction: 1 / 4,
  /** The HTTP/2 uploads of an app are reset if their connection has been paused for this long without progress. */
  stalledPauseMs: 10_000,
  hardFactor: 2,
}

/** The most that the socket of a stalled reader has accepted before it pauses its source. */
export const stalledWriterBytes = 2 * blockBytes

/** A multiplexed session, an HTTP/2 session or a tunnel. */
export interface BufferingSession {
  readonly bufferedBytes: number
  /** Called after each measurement, so that the session starts or stops applying back-pressure. */
  reviewBackPressure(): void
}

interface Buffering {
  readonly socket: ByteStream
  session: BufferingSession | undefined
  /** Called periodically for the largest connection of a full account. */
  readonly onFull: () => void
}

const connections = new WeakMap<object, { account: BufferAccount; connection: Buffering }>()

/** Makes `session` report the bytes of its socket. Returns the account, or undefined if the socket is outside the budget. */
export function chargeSession(socket: object, session: BufferingSession): BufferAccount | undefined {
  const known = connections.get(socket)
  if (known) known.connection.session = session
  return known?.account
}

export function accountOf(socket: object): BufferAccount | undefined {
  return connections.get(socket)?.account
}

function bytesOf({ socket, session }: Buffering): number {
  if (socket.destroyed) return 0
  const bytes = session?.bufferedBytes ?? socket.writableLength + socket.readableLength + (socket.isPaused() ? stalledWriterBytes : 0)
  return bytes + heldBytesOf(socket)
}

export class BufferBudget {
  readonly share: FairShare
  /** The accounts that have connections. */
  readonly accounts = new Map<string, BufferAccount>()

  constructor(parties: () => readonly string[]) {
    this.share = new FairShare(parties)
  }

  /** Charges a connection to `party` until it closes. Call it before a session is created on the socket. */
  add(party: string, socket: ByteStream, onFull: () => void): void {
    if (socket.destroyed) return
    const account = this.accounts.get(party) ?? new BufferAccount(this, party)
    const connection = { socket, session: undefined, onFull }
    connections.set(socket, { account, connection })
    account.add(connection)
  }

  enforceHardLimit(): void {
    if (this.share.total <= bufferLimits.hardFactor * bufferLimits.budgetBytes) return
    const largest = [...this.accounts.values()].reduce((most, each) => (each.bytes > most.bytes ? each : most))
    largest.shed(this.share.total - bufferLimits.hardFactor * bufferLimits.budgetBytes)
  }
}

export class BufferAccount implements Watched {
  /** The bytes at the last measurement. */
  bytes = 0
  /** The account has used up its reserve, and the common half of the budget is gone too. */
  isFull = false
  /** Bytes by which the receive windows of the account's streams have grown (link/stream-window.ts). */
  grownBytes = 0
  /** Bytes of request bodies that are kept for retries. */
  copiedBytes = 0
  readonly #budget: BufferBudget
  readonly #party: string
  readonly #connections = new ChurnSet<Buffering>()
  #queuedBytes = 0

  constructor(budget: BufferBudget, party: string) {
    this.#budget = budget
    this.#party = party
  }

  get refusesCalls(): boolean {
    return this.isFull && this.bytes >= bufferLimits.budgetBytes * bufferLimits.refusingFraction
  }

  /** True if the account is full, and closing windows has not kept the process within the budget. */
  get isOverBudget(): boolean {
    return this.isFull && this.#budget.share.total > bufferLimits.budgetBytes
  }

  add(connection: Buffering): void {
    this.#budget.accounts.set(this.#party, this)
    this.#connections.add(connection)
    sharedTimers.add(this)
    connection.socket.once('close', () => {
      this.#connections.delete(connection)
      if (this.#connections.size > 0) return
      this.#setBytes(0)
      this.#budget.accounts.delete(this.#party)
      sharedTimers.delete(this)
    })
  }

  /** Called by a session for bytes that it could not pass on at once. */
  queued(bytes: number): void {
    this.#queuedBytes += bytes
    if (this.#queuedBytes >= bufferLimits.measureEveryBytes) this.#measure()
  }

  check(): void {
    this.#measure()
    if (this.isFull) this.#largestFirst()[0]?.onFull()
  }

  /** Resets connections until `bytes` are free. */
  shed(bytes: number): void {
    const targetBytes = this.bytes - bytes
    for (const connection of this.#largestFirst()) {
      const size = bytesOf(connection)
      if (this.bytes <= targetBytes || size === 0) return
      this.#setBytes(this.bytes - size)
      connection.onFull()
      resetStream(connection.socket)
    }
  }

  #measure(): void {
    const wasFull = this.isFull
    let bytes = this.copiedBytes
    for (const connection of this.#connections) bytes += bytesOf(connection)
    this.#queuedBytes = 0
    this.#setBytes(bytes)
    if (this.isFull || wasFull) for (const { session } of this.#connections) session?.reviewBackPressure()
    if (this.isFull) this.#budget.enforceHardLimit()
  }

  #setBytes(bytes: number): void {
    const { share } = this.#budget
    const { budgetBytes } = bufferLimits
    if (bytes !== this.bytes) share.add(this.#party, bytes - this.bytes)
    this.bytes = bytes
    this.isFull = bytes > 0 && !share.hasRoom(this.#party, budgetBytes) && !share.isWithinReserve(this.#party, budgetBytes)
  }

  #largestFirst(): Buffering[] {
    const sized = Array.from(this.#connections, connection => ({ connection, size: bytesOf(connection) }))
    return sized.sort((a, b) => b.size - a.size).map(each => each.connection)
  }
}
