/**
 * One cached response of the server's HTTP API. A blocking query keeps it up to date for as long as clients request it. Without a server it
 * stays unchanged and reports its age.
 */
import { pause } from '../../../lib/time/abort.ts'
import { Backoff } from '../../../lib/time/backoff.ts'
import type { Clock } from '../../../lib/clock.ts'
import { ChangeSignal } from '../../lib/change-signal.ts'

export interface ServerAnswer {
  status: number
  /** Alternating names and values, without hop-by-hop headers. */
  headers: readonly string[]
  body: Buffer
  /** The response's X-Consul-Index; 0 if it has none. */
  index: number
}

export interface CachedReadOptions {
  /** Fetches the response. A nonzero index makes it a blocking query. Rejects if no server responds. */
  fetch: (index: number, signal: AbortSignal) => Promise<ServerAnswer>
  /** Resolves when a connection to a server opens, or after `waitMs`. */
  reconnected: (waitMs: number, signal: AbortSignal) => Promise<void>
  /**
   * Called with each changed response. Undefined means that the server now refuses the request, so the cached response must not be served.
   */
  onChange: (answer: ServerAnswer | undefined) => void
  clock: Clock
}

/** The blocking query stops when no client has requested the response for this long. */
const usedMs = 10 * 60_000
/** Minimum time between fetches, depending on whether the last fetch returned a change. */
const minIntervalMs = { changed: 50, unchanged: 1000 }

export class CachedRead {
  readonly #options: CachedReadOptions
  readonly #ended = new AbortController()
  readonly #changed: ChangeSignal
  #usedMs: number
  /** Whether a blocking query is waiting for changes. */
  #isWatched = false
  /** Whether `watch` is running. This stays true while it retries during an outage. */
  isWatching = false
  /** When the server last confirmed the answer, in monotonic ms. */
  #confirmedMs: number
  answer: ServerAnswer

  constructor(answer: ServerAnswer, options: CachedReadOptions) {
    this.#options = options
    this.#changed = new ChangeSignal(options.clock)
    this.answer = answer
    this.#usedMs = this.#confirmedMs = options.clock.monotonicMs()
  }

  /** 0 while a blocking query keeps the answer up to date. */
  get ageMs(): number {
    return this.#isWatched ? 0 : this.#options.clock.monotonicMs() - this.#confirmedMs
  }

  use(): void {
    this.#usedMs = this.#options.clock.monotonicMs()
  }

  /** Keeps the answer up to date until it has not been used for a while. */
  async watch(): Promise<void> {
    const { clock, reconnected, fetch, onChange } = this.#options
    const { signal } = this.#ended
    const backoff = new Backoff({ firstMs: 100, maxMs: 10_000, jitter: 0.5 })
    this.#isWatched = this.isWatching = true
    while (!signal.aborted && clock.monotonicMs() - this.#usedMs < usedMs) {
      const began = clock.monotonicMs()
      try {
        // After an outage, fetch without blocking, so that the cached response is confirmed at once.
        const index = this.#isWatched ? this.answer.index : 0
        const answer = await fetch(index, signal)
        if (answer.status >= 500) throw new Error(`the server answered ${answer.status}`)
        if (answer.status !== 200) return onChange(undefined)
        backoff.reset()
        this.#isWatched = true
        const intervalMs = this.#take(answer) || index === 0 ? minIntervalMs.changed : minIntervalMs.unchanged
        const earlyMs = began + intervalMs - clock.monotonicMs()
        if (earlyMs > 0) await pause(clock, earlyMs)
      } catch {
        if (this.#isWatched) this.#confirmedMs = clock.monotonicMs()
        this.#isWatched = false
        await reconnected(backoff.nextMs(), signal)
      }
    }
    if (this.#isWatched) this.#confirmedMs = clock.monotonicMs()
    this.#isWatched = this.isWatching = false
  }

  /** Resolves when the answer is newer than `index`, or after `waitMs`. */
  async newerThan(index: number, waitMs: number, signal: AbortSignal): Promise<void> {
    const { clock } = this.#options
    const deadlineMs = clock.monotonicMs() + waitMs
    while (this.answer.index <= index && !signal.aborted && !this.#ended.signal.aborted) {
      const leftMs = deadlineMs - clock.monotonicMs()
      if (leftMs <= 0) return
      await this.#changed.within(leftMs, signal)
    }
  }

  close(): void {
    this.#ended.abort()
    this.#changed.tell()
  }

  #take(answer: ServerAnswer): boolean {
    const isNew = answer.index !== this.answer.index || !answer.body.equals(this.answer.body)
    this.answer = answer
    if (isNew) {
      this.#options.onChange(answer)
      this.#changed.tell()
    }
    return isNew
  }
}
