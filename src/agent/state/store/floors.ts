/**
 * Collects the floors that one transaction raises. A floor is a key that records the revision of a deletion (see `FloorRule` in store.ts).
 * Every engine uses this class, so that all apply the rule in the same way.
 */
import { floorPrefix, type FloorRule, type Op } from './store.ts'

export class Floors {
  readonly #rule: FloorRule | undefined
  readonly #read: (key: string) => Uint8Array | undefined
  #raised: Set<string> | undefined
  /** The floors of the prefix that is being deleted, if they are the same for all its keys. */
  #ofPrefix: readonly string[] | undefined

  constructor(rule: FloorRule | undefined, read: (key: string) => Uint8Array | undefined) {
    this.#rule = rule
    this.#read = read
  }

  /** Records the floors that a change raises. Call it before the change is made. */
  note(key: string, before: Uint8Array | undefined, after: Uint8Array | undefined): void {
    if (!this.#rule) return
    for (const name of this.#ofPrefix ?? this.#rule.raisedBy({ key, before, after }, this.#read)) {
      this.#raised ??= new Set()
      this.#raised.add(`${floorPrefix}${name}`)
    }
  }

  /** Calls `run`, which deletes the keys under `prefix`. Meanwhile `note` uses the floors of the whole prefix, if the rule has any. */
  within(prefix: string, run: () => void): void {
    this.#ofPrefix = this.#rule?.raisedByPrefix(prefix)
    run()
    this.#ofPrefix = undefined
  }

  /** Returns the keys of the floors to put, except those that the transaction puts itself. */
  raised(ops: readonly Op[]): Iterable<string> {
    if (!this.#raised) return []
    for (const op of ops) if (op.op === 'put') this.#raised.delete(op.key)
    return this.#raised
  }
}
