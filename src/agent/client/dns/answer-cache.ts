/**
 * LRU cache of the names that servers have resolved for this agent's DNS server. A cached DNS reply lists the names that it was built from
 * as its topics (dependencies), and stays valid until one of these names changes.
 */
import { LRUCache } from 'lru-cache'
import type { NameAnswer, NameKind } from '../../../wire/dns/remote-names.ts'
import type { Versions } from '../../mesh/dns/answer-cache.ts'

export interface CachedName {
  value: NameAnswer<NameKind>
  /** The server's digest of the value. */
  version: string
  /** Length of the value as JSON. */
  length: number
  /** The watch session that delivered the value. `revision` orders the answers within that session. */
  session: string
  revision: number
  /** Revision of this cache at which the value was stored. */
  index: number
}

export const nameCacheLimits = {
  names: 20_000,
  /** Total size as JSON. In memory, a name takes three times as much. */
  bytes: 16 * 1024 * 1024,
  /** Nonexistent names have a separate limit, so that a flood of them evicts no existing name. */
  unknown: 2048,
} as const

export class NameCache implements Versions {
  readonly #names: LRUCache<string, CachedName>
  readonly #unknown: LRUCache<string, CachedName>
  /** Increases when any name changes. */
  revision = 1

  /** `onEvicted` is called with each key that is evicted to make room. */
  constructor(onEvicted: (key: string) => void) {
    const dispose = (_name: CachedName, key: string, reason: LRUCache.DisposeReason) => {
      if (reason === 'evict') onEvicted(key)
    }
    const { names, bytes, unknown } = nameCacheLimits
    this.#names = new LRUCache({ max: names, maxSize: bytes, maxEntrySize: bytes, sizeCalculation: ({ length }) => length + 1, dispose })
    this.#unknown = new LRUCache({ max: unknown, dispose })
  }

  get size(): number {
    return this.#names.size + this.#unknown.size
  }

  get(key: string): CachedName | undefined {
    return this.#names.get(key) ?? this.#unknown.get(key)
  }

  /** Returns the keys, most recently used first. */
  keys(): string[] {
    return [...this.#names.keys(), ...this.#unknown.keys()]
  }

  set(key: string, name: Omit<CachedName, 'index'>): CachedName {
    this.revision += 1
    const cached = { ...name, index: this.revision }
    const [here, other] = isNothing(name.value) ? [this.#unknown, this.#names] : [this.#names, this.#unknown]
    other.delete(key)
    here.set(key, cached)
    return cached
  }

  clear(): void {
    this.revision += 1
    this.#names.clear()
    this.#unknown.clear()
  }

  /** Returns NaN if one of the names is no longer cached. NaN equals no index, which invalidates every reply built from that name. */
  indexOf(topics: readonly string[]): number {
    let index = 0
    for (const key of topics) index = Math.max(index, this.get(key)?.index ?? Number.NaN)
    return index
  }
}

function isNothing(value: NameAnswer<NameKind>): boolean {
  return value === null || (Array.isArray(value) && value.length === 0)
}
