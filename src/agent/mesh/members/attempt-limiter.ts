/** Rate limits attempts per address or node: a burst of a few, then one after each interval. */
import { isIPv6 } from 'node:net'
import { addressBytes } from '../../../lib/net/address-bytes.ts'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { plainAddress } from '../../../lib/net/origin.ts'
import { TokenBucket } from '../../../lib/time/token-bucket.ts'

export interface AttemptRules {
  burst: number
  everyMs: number
}

/** Maximum number of tracked keys. The least recently used one is evicted first. */
const maxKeys = 10_000

export class AttemptLimiter {
  readonly #clock: Clock
  readonly #rules: AttemptRules
  readonly #buckets = new Map<string, TokenBucket>()

  constructor(clock: Clock, rules: AttemptRules) {
    this.#clock = clock
    this.#rules = rules
  }

  /** Throws `unavailable` if the key has too many attempts. `what` starts the error message. */
  check(key: string, what: string): void {
    const waitMs = this.#buckets.get(key)?.waitMs(this.#clock.monotonicMs()) ?? 0
    if (waitMs > 0) throw new MeshError('unavailable', `${what}; try again in ${Math.ceil(waitMs / 1000)} s`)
  }

  note(key: string): void {
    const bucket = this.#buckets.get(key) ?? new TokenBucket(this.#rules.burst, 1000 / this.#rules.everyMs)
    bucket.charge(this.#clock.monotonicMs())
    this.#buckets.delete(key)
    this.#buckets.set(key, bucket)
    if (this.#buckets.size > maxKeys) this.#buckets.delete(this.#buckets.keys().next().value!)
  }
}

/** Returns the rate limit key of an address. An IPv6 host may own a whole network, so only its first 64 bits count. */
export function sourceOf(address: string): string {
  const plain = plainAddress(address)
  return isIPv6(plain) ? addressBytes(plain).subarray(0, 8).toString('hex') : plain
}
