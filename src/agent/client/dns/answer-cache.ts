/**
 * What a server said about names, for the DNS server of this agent. Bounded; names that are in use longest ago go first. Each name is a topic of the
 * DNS replies that were made from it, so a reply is valid until its names change.
 */
import { LRUCache } from 'lru-cache'
import type { NameAnswer, NameKind } from '../../../wire/dns/remote-names.ts'
import type { Versions } from '../../dns/answer-cache.ts'

export interface CachedName {
  value: NameAnswer<NameKind>
  /** The server's digest of the value. */
  version: string
  /** Length of the value as JSON. */
  length: number
  /** Where the answer comes from, and its place in the order of that session's answers. */
  session: string
  revision: number
  /** The revision of this cache that brought the value. */
  index: number
}

export const nameCacheLimits = {
  names: 20_000,
  /** As JSON; in memory a name takes three times as much. */
  bytes: 16 * 1024 * 1024,
  /** Names that do not exist have a place of their own, so that a flood of them evicts no others. */
  unknown: 2048,
} as const

export class NameCache implements Versions {
  readonly #names: LRUCache<string, CachedName>
  readonly #unknown: LRUCache<string, CachedName>
  /** Increases when any name changes. */
  revision = 1

  /** `onEvicted` gets the keys that had to make room. */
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

  /** The keys used last come first. */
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

  /** NaN if one of the names is not here any more: it equals no index, so nothing that was made from that name is valid. */
  indexOf(topics: readonly string[]): number {
    let index = 0
    for (const key of topics) index = Math.max(index, this.get(key)?.index ?? Number.NaN)
    return index
  }
}

function isNothing(value: NameAnswer<NameKind>): boolean {
  return value === null || (Array.isArray(value) && value.length === 0)
}
