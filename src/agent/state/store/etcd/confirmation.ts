/**
 * Confirms that this process has seen every write. Each transaction writes the key `head`, so a linearizable read of that key, which costs
 * no disk write, returns the newest revision. The confirmation is complete when the watch has reached that revision.
 */
import { inTime, pause } from '../../../../lib/time/abort.ts'
import type { Clock, Timer } from '../../../../lib/clock.ts'
import { MeshError } from '../../../../lib/errors.ts'
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import type { Connection } from './connection.ts'
import { failure, Refusal } from './errors.ts'
import type { Feed } from './feed.ts'
import { headIn, isSameHead } from './history.ts'
import type { KeySpace } from './key-space.ts'
import { readValue } from './requests.ts'

export interface ConfirmationOptions {
  connection: Connection
  keys: KeySpace
  feed: Feed
  clock: Clock
}

/** `catchUp` fails after this time. */
const timeoutMs = 5000
const answerMs = 1000
/** A watch that takes longer than this to reach the newest revision is reopened. */
const watchMs = 2000
const retryMs = 100
/** Interval of background confirmations, while no caller asks for one. */
const idleMs = 1000

export class Confirmation {
  readonly #options: ConfirmationOptions
  /** Monotonic ms at which the latest successful confirming read began. */
  #confirmedAt: number
  /** A read that has not begun yet; later callers share it. */
  #next: Promise<void> | undefined
  #running: Promise<void> = Promise.resolve()
  #timer: Timer | undefined
  #closed = false

  constructor(options: ConfirmationOptions) {
    this.#options = options
    this.#confirmedAt = options.clock.monotonicMs()
    this.#plan()
  }

  get lagMs(): number {
    return this.#options.clock.monotonicMs() - this.#confirmedAt
  }

  /** Waits for the next confirming read. A read that began before this call could miss writes that were acknowledged since. */
  catchUp(): Promise<void> {
    if (this.#next) return this.#next
    const until = this.#options.clock.monotonicMs() + timeoutMs
    this.#next = this.#running.then(() => {
      this.#next = undefined
      const read = this.#confirm(until)
      this.#running = read.catch(() => {})
      return read
    })
    return this.#next
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
  }

  async #confirm(until: number): Promise<void> {
    const { connection, keys, feed, clock } = this.#options
    for (;;) {
      const beganAt = clock.monotonicMs()
      try {
        if (feed.failure instanceof MeshError) await feed.awaitWatch(0)
        const known = feed.head
        const [stored] = (await connection.call(etcdApi.range, readValue(keys.head), answerMs)).kvs
        const head = headIn(stored ?? { modRevision: 0, value: Buffer.alloc(0) })
        if (head.revision <= known.revision && !isSameHead(head, known)) {
          // Reopen the watch, which then compares the histories and resyncs if they differ.
          if (feed.isFollowing && feed.head === known) feed.reopen()
          throw new Error('it has other data than this server has seen')
        }
        await inTime(clock, watchMs, feed.reached(head.revision), () => {
          feed.reopen()
          return feed.failure instanceof Error ? feed.failure : new Error('its watch is behind')
        })
        this.#confirmedAt = beganAt
        return
      } catch (error) {
        const isFinal = error instanceof Refusal || error instanceof MeshError
        if (isFinal || this.#closed || clock.monotonicMs() > until) throw failure(error, keys.prefix)
        await pause(clock, retryMs)
      }
    }
  }

  #plan(): void {
    if (this.#closed) return
    this.#timer = this.#options.clock.after(idleMs, () => {
      const isDue = this.lagMs >= idleMs
      void (isDue ? this.catchUp().catch(() => {}) : Promise.resolve()).then(() => this.#plan())
    })
  }
}
