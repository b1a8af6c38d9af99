/**
 * Cache of leaf certificates for GET /v1/agent/connect/ca/leaf, one for each service and token. A leaf is renewed at a random point between
 * 60 and 90 % of its lifetime, or within 30 seconds after the active root changed, so that a cluster does not renew everything at once. The
 * size is limited, because any name can be requested.
 */
import type { Clock } from '../../../lib/clock.ts'
import { lookEveryMs, renewalTime, untilRenewal } from '../../../lib/time/validity.ts'
import type { OwnLeaf } from './authority.ts'

interface Held {
  leaf: OwnLeaf
  /** Wall-clock time in ms. */
  renewAtMs: number
}

export const leafCacheLimits = { maxServices: 4096, rotationJitterMs: 30_000 } as const

export class LeafCache {
  readonly #clock: Clock
  readonly #random: () => number
  readonly #issue: (key: string) => Promise<OwnLeaf>
  readonly #isRevoked: (leaf: OwnLeaf) => boolean
  /** Cached leaves by key, least recently used first. */
  readonly #held = new Map<string, Held>()
  readonly #pending = new Map<string, Promise<OwnLeaf>>()
  readonly #waiting = new Set<() => void>()
  #closed = false

  constructor(options: {
    clock: Clock
    random: () => number
    issue: (key: string) => Promise<OwnLeaf>
    isRevoked: (leaf: OwnLeaf) => boolean
  }) {
    this.#isRevoked = options.isRevoked
    this.#clock = options.clock
    this.#random = options.random
    this.#issue = options.issue
  }

  async get(key: string): Promise<OwnLeaf> {
    const held = this.#held.get(key)
    if (held && this.#leftMs(held) > 0 && !this.#isRevoked(held.leaf)) {
      this.#held.delete(key)
      this.#held.set(key, held)
      return held.leaf
    }
    const pending = this.#pending.get(key) ?? this.#renew(key)
    this.#pending.set(key, pending)
    return pending
  }

  async waitFor(key: string, index: number, timeoutMs: number, signal?: AbortSignal): Promise<OwnLeaf> {
    const deadline = this.#clock.monotonicMs() + timeoutMs
    for (;;) {
      const leaf = await this.get(key)
      const now = this.#clock.monotonicMs()
      if (leaf.index > index || now >= deadline || signal?.aborted || this.#closed) return leaf
      const held = this.#held.get(key)
      // Wake up at least every `lookEveryMs`, because the wall clock may be changed, or the machine may sleep.
      const leftMs = Math.min(held ? this.#leftMs(held) : 1, lookEveryMs, deadline - now)
      await this.#sleep(Math.max(1, leftMs), signal)
    }
  }

  /** Schedules the renewal of every leaf: at once if `isUrgent`, otherwise at a random time within `rotationJitterMs`. */
  rootChanged(isUrgent = false): void {
    const nowMs = this.#clock.nowMs()
    for (const held of this.#held.values()) {
      held.renewAtMs = Math.min(held.renewAtMs, nowMs + (isUrgent ? 0 : this.#random() * leafCacheLimits.rotationJitterMs))
    }
    this.#wake()
  }

  /** Ends all waiting requests. */
  close(): void {
    this.#closed = true
    this.#wake()
  }

  async #renew(key: string): Promise<OwnLeaf> {
    try {
      const leaf = await this.#issue(key)
      this.#held.delete(key)
      this.#held.set(key, { leaf, renewAtMs: renewalTime(leaf, 0.6 + 0.3 * this.#random(), this.#clock.nowMs()) })
      if (this.#held.size > leafCacheLimits.maxServices) this.#held.delete(this.#held.keys().next().value!)
      return leaf
    } finally {
      this.#pending.delete(key)
    }
  }

  #leftMs({ leaf, renewAtMs }: Held): number {
    return untilRenewal(leaf, renewAtMs, this.#clock.nowMs())
  }

  #sleep(ms: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise(resolve => {
      const done = (): void => {
        timer.cancel()
        signal?.removeEventListener('abort', done)
        this.#waiting.delete(done)
        resolve()
      }
      const timer = this.#clock.after(ms, done)
      signal?.addEventListener('abort', done)
      this.#waiting.add(done)
    })
  }

  #wake(): void {
    for (const done of this.#waiting) done()
  }
}
