/**
 * Reads the key set of a jwt-provider or an auth method periodically, one attempt at a time. A failed attempt reports no keys, so the previous ones stay
 * valid. Its timers do not keep the process alive.
 */
import { Backoff } from '../../lib/time/backoff.ts'
import type { Clock, Timer } from '../../lib/clock.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import type { KeySource } from '../../mesh/config/key-source.ts'
import { parseKeySet, verifierLimits, type Key } from './jwt-verifier.ts'

export const refreshTimes = {
  /** Polling interval of a key file. A file watch would miss replaced links and network file systems. */
  fileMs: 1000,
  /** Minimum time between two fetches caused by tokens with an unknown key. */
  unknownKeyMs: 10_000,
  /** Longest time that requests wait for such a fetch. */
  holdMs: 2000,
  /** Backoff after a failure, once the retries of RetryPolicy are used up. */
  failed: { firstMs: 1000, maxMs: 30_000, jitter: 0.25 },
  /** Minimum time between two log lines about failures. */
  logMs: 60_000,
} as const

export interface KeyFailure {
  provider: string
  /** The monotonic time of the first failed attempt in a row. */
  sinceMs: number
  hasKeys: boolean
}

export interface KeyRefresherOptions {
  /** The refresher has an entry in this set while its attempts fail. */
  failures?: Set<KeyFailure> | undefined
  /** The owner of the keys, as log messages name it. */
  subject: 'a jwt-provider' | 'an auth method'
  provider: string
  source: KeySource
  read: (source: KeySource, signal: AbortSignal) => Promise<string>
  /** Overrides `refreshTimes.unknownKeyMs`. */
  unknownKeyMs?: number
  /** Called before each attempt. Returning false closes the refresher. */
  isWanted?: () => boolean
  logger: Logger
  clock: Clock
  /** Called with the first key set, and with each one that differs from the last. */
  onKeys: (keys: readonly Key[]) => void
  hasKeys: () => boolean
}

export class KeyRefresher {
  /** Resolves when the first attempt has ended, with or without keys. */
  readonly firstAttempt: Promise<void>
  readonly #options: KeyRefresherOptions
  readonly #fields: { provider: string; source: string }
  readonly #closed = new AbortController()
  readonly #retryBackoff: Backoff
  readonly #failedBackoff = new Backoff(refreshTimes.failed)
  /** The scheduled attempt; undefined while one is running. */
  #next: { timer: Timer; atMs: number } | undefined
  #text: string | undefined
  /** Failed attempts in a row. */
  #failures = 0
  #failure: KeyFailure | undefined
  #warnedMs = -Infinity
  /** Whether a failure was logged since the last success. */
  #hasWarned = false
  /** Whether a token with an unknown key has arrived since the last attempt began. */
  #isRequested = false
  /** Earliest time of the next attempt that a token may cause. */
  #requestAllowedMs = -Infinity
  #hold: Promise<void> | undefined
  /** Callers of `refreshed` that wait for the next attempt. */
  readonly #waiting: (() => void)[] = []

  constructor(options: KeyRefresherOptions) {
    const { provider, source } = options
    this.#options = options
    // The user, password and query of a URI may be secret.
    this.#fields = {
      provider,
      source: source.remote?.uri.replace(/\/\/[^/]*@|[?#].*/g, part => (part[0] === '/' ? '//' : '')) ?? source.file ?? '',
    }
    this.#retryBackoff = new Backoff({ ...refreshTimes.failed, ...source.remote?.retry })
    this.firstAttempt = this.#attempt()
  }

  /** Brings the next attempt forward. Within the rate limit the attempt is delayed, never dropped. */
  requestRefresh(): void {
    if (this.#isRequested) return
    this.#isRequested = true
    if (this.#next) this.#schedule(this.#next.atMs)
  }

  /** Requests an attempt, and resolves when one that began after this call has ended. */
  async refreshed(): Promise<void> {
    if (this.#closed.signal.aborted) return
    this.requestRefresh()
    await new Promise<void>(resolve => this.#waiting.push(resolve))
  }

  /** Requests an attempt. Unless the rate limit delays it, returns a promise that resolves when it has ended, or after `holdMs`. */
  holdForRefresh(): Promise<void> | undefined {
    const { clock } = this.#options
    if (this.#hold) return this.#hold
    if (this.#isRequested || clock.monotonicMs() < this.#requestAllowedMs || this.#closed.signal.aborted) {
      this.requestRefresh()
      return undefined
    }
    this.#hold = new Promise<void>(resolve => {
      const timer = clock.after(refreshTimes.holdMs, resolve)
      this.#waiting.push(() => timer.cancel(), resolve)
      this.requestRefresh()
    }).then(() => (this.#hold = undefined))
    return this.#hold
  }

  close(): void {
    this.#closed.abort()
    this.#clearFailure()
    for (const resolve of this.#waiting.splice(0)) resolve()
    this.#next?.timer.cancel()
  }

  #schedule(dueMs: number): void {
    if (this.#closed.signal.aborted) return
    const { clock } = this.#options
    const atMs = this.#isRequested ? Math.min(dueMs, this.#requestAllowedMs) : dueMs
    this.#next?.timer.cancel()
    this.#next = { atMs, timer: clock.after(Math.max(0, atMs - clock.monotonicMs()), () => void this.#attempt()) }
  }

  async #attempt(): Promise<void> {
    const { clock, source, read, isWanted, unknownKeyMs = refreshTimes.unknownKeyMs } = this.#options
    if (isWanted?.() === false) return this.close()
    const waiting = this.#waiting.splice(0)
    const { signal } = this.#closed
    this.#next = undefined
    if (this.#isRequested) this.#requestAllowedMs = clock.monotonicMs() + unknownKeyMs
    this.#isRequested = false
    let waitMs = source.remote?.cacheMs ?? refreshTimes.fileMs
    try {
      const text = await read(source, signal)
      if (signal.aborted) return
      this.#accept(text)
    } catch (error) {
      if (signal.aborted) return
      this.#failures += 1
      if (source.remote) waitMs = (this.#failures <= source.remote.retry.count ? this.#retryBackoff : this.#failedBackoff).nextMs()
      this.#warn(error)
    } finally {
      for (const resolve of waiting) resolve()
    }
    this.#schedule(clock.monotonicMs() + waitMs)
  }

  #accept(text: string): void {
    const { subject, logger, onKeys } = this.#options
    if (text !== this.#text) {
      const set = parseKeySet(text)
      if (set === undefined) throw new MeshError('invalid', 'the content is not a JSON web key set, which is an object with a list "keys"')
      this.#text = text
      onKeys(set.keys)
      const fields = { ...this.#fields, keys: set.keys.length, ignored: set.listed - set.keys.length }
      if (set.keys.length === 0) logger.warn(fields, `the key set of ${subject} has no usable key; its tokens are refused`)
      else if (set.listed <= verifierLimits.keys) logger.info(fields, `loaded the keys of ${subject}`)
      else logger.warn({ ...fields, limit: verifierLimits.keys }, `the key set of ${subject} is too long; the last keys are ignored`)
    } else if (this.#hasWarned) logger.info(this.#fields, `the keys of ${subject} can be loaded again`)
    this.#hasWarned = false
    this.#failures = 0
    this.#clearFailure()
    this.#retryBackoff.reset()
    this.#failedBackoff.reset()
  }

  #clearFailure(): void {
    if (this.#failure) this.#options.failures?.delete(this.#failure)
    this.#failure = undefined
  }

  #warn(error: unknown): void {
    const { subject, provider, clock, logger, hasKeys, failures } = this.#options
    failures?.add((this.#failure ??= { provider, sinceMs: clock.monotonicMs(), hasKeys: hasKeys() }))
    if (clock.monotonicMs() - this.#warnedMs < refreshTimes.logMs) return
    this.#warnedMs = clock.monotonicMs()
    this.#hasWarned = true
    // A name with several addresses fails with one error for each, and without a message.
    const causes: unknown[] = error instanceof AggregateError ? error.errors : [error]
    logger.warn(
      { ...this.#fields, error: causes.map(messageOf).join('; '), failures: this.#failures },
      hasKeys()
        ? `failed to refresh the keys of ${subject}; keeping the previous keys and retrying`
        : `failed to load the keys of ${subject}; refusing its tokens and retrying`,
    )
  }
}
