/**
 * Cache of encoded DNS replies, keyed by the query's bytes without its id. An entry has no time limit: it is valid while the catalog data
 * that it was built from (its topics) is unchanged. A cache hit rewrites only what differs between replies: the id, the SOA serial, and a
 * random choice of addresses. For other answers with a random order, up to 8 orders are cached.
 */
import { LRUCache } from 'lru-cache'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { AddressPool } from './hosts.ts'

/** The catalog's current revision, and the last revision that changed any of the given topics. */
export type Versions = Pick<Tables, 'revision' | 'indexOf'>

/** A finished reply, and the positions of what differs each time it is sent. */
export interface Template {
  bytes: Buffer
  topics: readonly string[]
  /** Offset of the serial of the SOA record; 0 without one. */
  serialAt: number
  /** Address records picked at random for each reply, `stride` bytes apart; the first address is at `firstAt`. */
  draw: { pool: AddressPool; count: number; firstAt: number; stride: number } | undefined
  /** Whether the records are in random order. If so, several orders are cached. */
  shuffled: boolean
}

interface CacheEntry extends Template {
  /** Replies that differ only in the order of their records; the first is `bytes`. */
  orders: Buffer[]
  /** Index in `orders` that is replaced next. */
  nextOrder: number
  /** Number of hits. */
  hits: number
  /** Index of the topics when the reply was built. */
  index: number
  /** The tables' revision at which `index` was last found valid. */
  checkedAtRevision: number
  /** For each address, the number of the hit that last included it, so that no reply repeats an address. */
  lastHitOf: Float64Array
}

/** Size limit of a cached query, enough for the longest name with an OPT record. */
const maxKeyBytes = 300
const maxReplies = 4096
const maxBytes = 32 * 1024 * 1024
/** Failed lookups have a small cache of their own, so that a flood of unknown names does not evict useful replies. */
const maxErrors = 512
/** Number of record orders that are cached for one answer. Every 8th hit replaces one with a new order. */
const maxOrders = 8
const rcodeMask = 0x0f

export class AnswerCache {
  readonly #tables: Versions
  readonly #nowMs: () => number
  readonly #random: () => number
  readonly #answers = new LRUCache<string, CacheEntry>({
    max: maxReplies,
    maxSize: maxBytes,
    sizeCalculation: ({ bytes, draw, shuffled }) =>
      256 + bytes.length * (shuffled ? maxOrders : 1) + (draw ? draw.pool.all.length + 8 * draw.pool.instances.length : 0),
  })
  readonly #errors = new LRUCache<string, CacheEntry>({ max: maxErrors })

  constructor(options: { tables: Versions; nowMs: () => number; random: () => number }) {
    this.#tables = options.tables
    this.#nowMs = options.nowMs
    this.#random = options.random
  }

  /** The cached reply to a message; undefined if there is none, if it is outdated, or if another random order is due. */
  get(message: Buffer): Buffer | undefined {
    if (message.length > maxKeyBytes || message.length < 12) return undefined
    const key = keyOf(message)
    const kept = this.#answers.get(key) ?? this.#errors.get(key)
    if (!kept) return undefined
    const { revision } = this.#tables
    if (kept.checkedAtRevision !== revision) {
      if (this.#tables.indexOf(kept.topics) !== kept.index) return undefined
      kept.checkedAtRevision = revision
    }
    kept.hits += 1
    if (kept.shuffled && (kept.orders.length < maxOrders || kept.hits % maxOrders === 0)) return undefined
    const bytes = kept.shuffled ? kept.orders[Math.floor(this.#random() * kept.orders.length)]! : kept.bytes
    const out = Buffer.allocUnsafe(bytes.length)
    bytes.copy(out)
    out[0] = message[0]!
    out[1] = message[1]!
    if (kept.serialAt > 0) out.writeUInt32BE(Math.floor(this.#nowMs() / 1000), kept.serialAt)
    if (kept.draw) this.#draw(kept, kept.draw, out)
    return out
  }

  set(message: Buffer, template: Template): void {
    if (message.length > maxKeyBytes) return
    // Avoid Node's shared buffer pool: a small slice of it would keep the whole pool in memory.
    const bytes = Buffer.allocUnsafeSlow(template.bytes.length)
    template.bytes.copy(bytes)
    const place = (template.bytes[3]! & rcodeMask) === 0 ? this.#answers : this.#errors
    const key = keyOf(message)
    const index = this.#tables.indexOf(template.topics)
    const known = template.shuffled ? place.peek(key) : undefined
    if (known?.index === index) {
      known.orders[known.nextOrder] = bytes
      known.nextOrder = (known.nextOrder + 1) % maxOrders
      return
    }
    const addresses = template.draw ? template.draw.pool.all.length / template.draw.pool.width : 0
    const kept: CacheEntry = {
      ...template,
      bytes,
      index,
      checkedAtRevision: this.#tables.revision,
      orders: [bytes],
      nextOrder: 1,
      hits: 0,
      lastHitOf: new Float64Array(addresses),
    }
    place.set(key, kept)
  }

  /** Picks instances at random without repetition. An address with more instances is more likely to come first. */
  #draw(kept: CacheEntry, { pool, count, firstAt, stride }: NonNullable<Template['draw']>, out: Buffer): void {
    const { instances, all, width } = pool
    let at = firstAt
    const end = firstAt + count * stride
    for (let left = instances.length; at < end; left--) {
      const drawn = Math.floor(this.#random() * left)
      const address = instances[drawn]!
      instances[drawn] = instances[left - 1]!
      instances[left - 1] = address
      if (kept.lastHitOf[address] === kept.hits) continue
      kept.lastHitOf[address] = kept.hits
      const from = address * width
      for (let i = 0; i < width; i++) out[at + i] = all[from + i]!
      at += stride
    }
  }
}

function keyOf(message: Buffer): string {
  return message.toString('latin1', 2)
}
