/** Tracks the keys that transactions read and write, so that those without conflicts can share one etcd transaction. */
import { compareUtf8 } from '../../../../lib/collections/order.ts'

/** All keys from `from` to `to`, both included; without `to`, all that start with `from`. */
export interface Span {
  from: string
  to?: string
}

/**
 * How a transaction uses a key. `raised` is a put of a floor (see `FloorRule`). All floors have the same value, so two such puts do not
 * conflict.
 */
type Use = 'read' | 'raised' | 'written'

export class Footprint {
  readonly #keys = new Map<string, Use>()
  readonly #spans: { span: Span; use: Use }[] = []

  read(key: string): void {
    this.#use(key, 'read')
  }

  raise(floor: string): void {
    this.#use(floor, 'raised')
  }

  write(key: string): void {
    this.#use(key, 'written')
  }

  readSpan(span: Span): void {
    this.#spans.push({ span, use: 'read' })
  }

  writeSpan(span: Span): void {
    this.#spans.push({ span, use: 'written' })
  }

  /** True if either footprint changes a key that the other uses. */
  conflictsWith(other: Footprint): boolean {
    const [few, many] = this.#keys.size < other.#keys.size ? [this, other] : [other, this]
    for (const [key, use] of few.#keys) {
      const wanted = many.#keys.get(key)
      if (wanted !== undefined && clash(use, wanted)) return true
    }
    // Spans are rare, so assume that any two of them overlap.
    if (this.#spans.some(mine => other.#spans.some(each => clash(mine.use, each.use)))) return true
    return this.#spansClash(other) || other.#spansClash(this)
  }

  add(other: Footprint): void {
    for (const [key, use] of other.#keys) this.#use(key, use)
    this.#spans.push(...other.#spans)
  }

  #use(key: string, use: Use): void {
    const before = this.#keys.get(key)
    this.#keys.set(key, before === undefined || before === use ? use : 'written')
  }

  #spansClash(other: Footprint): boolean {
    for (const { span, use } of this.#spans) {
      for (const [key, wanted] of other.#keys) if (clash(use, wanted) && isIn(key, span)) return true
    }
    return false
  }
}

function clash(a: Use, b: Use): boolean {
  return a !== b || a === 'written'
}

function isIn(key: string, { from, to }: Span): boolean {
  return to === undefined ? key.startsWith(from) : compareUtf8(from, key) <= 0 && compareUtf8(key, to) <= 0
}
