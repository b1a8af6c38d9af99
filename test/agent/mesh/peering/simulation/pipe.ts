/**
 * One direction of a simulated stream, with the properties of TCP below gRPC: in order, without gaps, delayed, limited by the reader's
 * window, and held while the network is cut.
 */
import type { Timeline } from './timeline.ts'

export type Piece =
  | { kind: 'message'; bytes: Buffer; taken: () => void }
  /** END_STREAM. */
  | { kind: 'end' }
  | { kind: 'status'; code: number; message: string }

/** Limit for unread data in flight. One message of any size is always allowed. */
const windowBytes = 64 * 1024

export interface PipeOptions {
  timeline: Timeline
  latencyMs: () => number
  /** Nothing arrives: the network is cut, or the reading process stands still. */
  isHeld: () => boolean
  deliver: (piece: Piece) => void
}

export class Pipe {
  readonly #options: PipeOptions
  /** Written, but beyond the window. */
  #waiting: Piece[] = []
  /** In flight: pieces that arrive together. */
  #burst: { writtenMs: number; pieces: Piece[] } | undefined
  #lastArrivalMs = 0
  /** Arrived, but unread. */
  #unread: Piece[] = []
  #flightBytes = 0
  #paused = false
  /** The reading process hangs, whatever it asked for. */
  #stalled = false
  #broken = false
  /** Bytes written and not yet taken. */
  waitingBytes = 0

  constructor(options: PipeOptions) {
    this.#options = options
  }

  write(piece: Piece): void {
    if (this.#broken) return
    this.#waiting.push(piece)
    this.waitingBytes += sizeOf(piece)
    this.#pump()
  }

  pause(): void {
    this.#paused = true
  }

  resume(): void {
    this.#paused = false
    // Asynchronous like a real stream: not within the call that resumes it.
    queueMicrotask(() => this.read())
  }

  /** Stops reading until called with false. */
  stall(stalled: boolean): void {
    this.#stalled = stalled
    this.read()
  }

  /** Delivers nothing any more. */
  break(): void {
    this.#broken = true
    this.#waiting = []
    this.#unread = []
  }

  /** Delivers what has arrived. Call it also when the network is restored. */
  read(): void {
    while (this.#unread.length > 0 && !this.#paused && !this.#stalled && !this.#broken && !this.#options.isHeld()) {
      const piece = this.#unread.shift()!
      this.#flightBytes -= sizeOf(piece)
      this.#options.deliver(piece)
    }
    this.#pump()
  }

  #pump(): void {
    while (!this.#broken && this.#waiting.length > 0) {
      const size = sizeOf(this.#waiting[0]!)
      if (this.#flightBytes > 0 && this.#flightBytes + size > windowBytes) return
      const piece = this.#waiting.shift()!
      this.waitingBytes -= size
      this.#flightBytes += size
      this.#depart(piece)
      if (piece.kind === 'message') queueMicrotask(piece.taken)
    }
  }

  #depart(piece: Piece): void {
    const { timeline, latencyMs } = this.#options
    const nowMs = timeline.monotonicMs()
    if (this.#burst?.writtenMs === nowMs) {
      this.#burst.pieces.push(piece)
      return
    }
    const burst = { writtenMs: nowMs, pieces: [piece] }
    this.#burst = burst
    this.#lastArrivalMs = Math.max(this.#lastArrivalMs, nowMs + latencyMs())
    timeline.after(this.#lastArrivalMs - nowMs, () => {
      if (this.#burst === burst) this.#burst = undefined
      if (this.#broken) return
      this.#unread.push(...burst.pieces)
      this.read()
    })
  }
}

function sizeOf(piece: Piece): number {
  return piece.kind === 'message' ? piece.bytes.length : 0
}
