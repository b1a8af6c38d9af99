/**
 * A map and a set for long-lived registries of short-lived entries, such as connections and streams.
 *
 * V8 rebuilds a hash table every few deletions. Once a table is in the old generation, so are its successors, and each discarded one retains
 * its entries until a full garbage collection. Minor collections then copy thousands of closed connections. These classes regularly move
 * their entries to a new collection, which starts in the young generation. They do so in a microtask, so do not `await` while iterating.
 */

/** A copy follows this many deletions plus one for each entry, which makes its cost per deletion constant. */
const minDeletions = 64

abstract class Churning<K, C extends Map<K, unknown> | Set<K>> {
  protected abstract current: C
  #deletionsLeft = minDeletions

  protected abstract copy(): C

  get size(): number {
    return this.current.size
  }

  has(key: K): boolean {
    return this.current.has(key)
  }

  delete(key: K): boolean {
    if (!this.current.delete(key)) return false
    if (--this.#deletionsLeft === 0) this.#renew()
    return true
  }

  clear(): void {
    this.current.clear()
  }

  #renew(): void {
    void Promise.resolve().then(() => {
      this.current = this.copy()
      this.#deletionsLeft = minDeletions + this.size
    })
  }
}

export class ChurnMap<K, V> extends Churning<K, Map<K, V>> {
  protected current = new Map<K, V>()

  protected copy(): Map<K, V> {
    return new Map(this.current)
  }

  get(key: K): V | undefined {
    return this.current.get(key)
  }

  set(key: K, value: V): void {
    this.current.set(key, value)
  }

  values(): IterableIterator<V> {
    return this.current.values()
  }

  [Symbol.iterator](): IterableIterator<[K, V]> {
    return this.current.entries()
  }
}

export class ChurnSet<T> extends Churning<T, Set<T>> {
  protected current = new Set<T>()

  protected copy(): Set<T> {
    return new Set(this.current)
  }

  add(value: T): void {
    this.current.add(value)
  }

  [Symbol.iterator](): IterableIterator<T> {
    return this.current.values()
  }
}
