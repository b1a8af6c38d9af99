/**
 * A set of keys in byte order, for prefix and range queries. The keys are stored in blocks, so that an insertion moves only a few of them.
 */
import { compareUtf8, partitionPoint } from '../../lib/collections/order.ts'

const maxBlock = 1024

export class SortedKeys {
  /** Sorted blocks of keys. No block is empty. */
  #blocks: string[][] = []

  /** The key must not be in the set. */
  add(key: string): void {
    const at = this.#blockOf(key)
    const block = this.#blocks[at]
    if (!block) {
      // The key sorts last. Appending lets keys that arrive in order fill each block completely.
      const last = this.#blocks.at(-1)
      if (last && last.length < maxBlock) last.push(key)
      else this.#blocks.push([key])
      return
    }
    block.splice(positionIn(block, key), 0, key)
    if (block.length > maxBlock) this.#blocks.splice(at + 1, 0, block.splice(maxBlock / 2))
  }

  /** The key must be in the set. */
  remove(key: string): void {
    const at = this.#blockOf(key)
    const block = this.#blocks[at]!
    block.splice(positionIn(block, key), 1)
    if (block.length === 0) this.#blocks.splice(at, 1)
  }

  /** Returns the removed keys. */
  removeUnder(prefix: string): string[] {
    const removed = this.under(prefix)
    for (let at = this.#blockOf(prefix), left = removed.length; left > 0; at += 1) {
      const block = this.#blocks[at]!
      left -= block.splice(positionIn(block, prefix), left).length
    }
    this.#blocks = this.#blocks.filter(block => block.length > 0)
    return removed
  }

  /** Returns the greatest key that is less than `key`. */
  before(key: string): string | undefined {
    const at = this.#blockOf(key)
    const block = this.#blocks[at] ?? []
    return block[positionIn(block, key) - 1] ?? this.#blocks[at - 1]?.at(-1)
  }

  /** Yields the keys from `key` on, in order. */
  *from(key: string): Generator<string, void> {
    let at = this.#blockOf(key)
    const first = this.#blocks[at]
    let position = first ? positionIn(first, key) : 0
    for (; at < this.#blocks.length; at += 1, position = 0) {
      const block = this.#blocks[at]!
      for (; position < block.length; position += 1) yield block[position]!
    }
  }

  /** Returns the keys with this prefix. For a block that is entirely within the prefix, only the last key is compared. */
  under(prefix: string): string[] {
    const first = this.#blockOf(prefix)
    const parts: string[][] = []
    for (let at = first; at < this.#blocks.length; at += 1) {
      const block = this.#blocks[at]!
      const start = at === first ? positionIn(block, prefix) : 0
      let end = block.at(-1)!.startsWith(prefix) ? block.length : start
      while (end < block.length && block[end]!.startsWith(prefix)) end += 1
      parts.push(block.slice(start, end))
      if (end < block.length) break
    }
    return ([] as string[]).concat(...parts)
  }

  /** Returns the index of the first block whose last key is not less than `key`. */
  #blockOf(key: string): number {
    return partitionPoint(this.#blocks, block => compareUtf8(block.at(-1)!, key) < 0)
  }
}

function positionIn(block: readonly string[], key: string): number {
  return partitionPoint(block, each => compareUtf8(each, key) < 0)
}
