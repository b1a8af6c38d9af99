/**
 * The uncommitted changes of a transaction, on top of the in-memory tables, which stay unmodified. The overlay records what was read, so
 * that the write can be conditional on it. Its keys are store keys.
 */
import type { Compare, Op } from '../store/store.ts'
import { isSameRecord, putRecord, unchanged } from '../catalog/commit.ts'

interface Indexed {
  createIndex: number
  modifyIndex: number
}

export class Overlay<T extends Indexed> {
  /** Placeholder for the revision of the write until that is known. */
  readonly #next: number
  readonly #base = new Map<string, T | undefined>()
  readonly #changes = new Map<string, T | undefined>()
  /** Prefixes whose stored records count as deleted. */
  readonly #hidden: string[] = []

  constructor(next: number) {
    this.#next = next
  }

  read(key: string, stored: () => T | undefined): T | undefined {
    // Remember the stored record even if it was deleted without being read, so that a later put counts as a change of that record.
    if (!this.#base.has(key)) this.#base.set(key, stored())
    return this.touched(key) ? this.#changes.get(key) : this.#base.get(key)
  }

  /** Puts a record whose key was read before. Returns a function that creates the final record from the revision of the write. */
  put(key: string, record: T): (revision: number) => T {
    this.#changes.set(key, { ...record, createIndex: this.#base.get(key)?.createIndex ?? this.#next, modifyIndex: this.#next })
    return this.stamp(key, record)
  }

  delete(key: string): void {
    this.#changes.set(key, undefined)
  }

  /** Deletes matching records that were put here. */
  deleteWhere(gone: (key: string, record: T) => boolean): void {
    for (const [key, value] of this.#changes) if (value !== undefined && gone(key, value)) this.#changes.set(key, undefined)
  }

  /** Later reads find nothing under the prefix. The caller has to delete its stored records. */
  hide(prefix: string): void {
    this.deleteWhere(key => key.startsWith(prefix))
    this.#hidden.push(prefix)
  }

  get isUntouched(): boolean {
    return this.#changes.size === 0 && this.#hidden.length === 0
  }

  touched(key: string): boolean {
    return this.#changes.has(key) || this.#hidden.some(prefix => key.startsWith(prefix))
  }

  /** Records that were put here and not deleted. */
  values(): T[] {
    return [...this.#changes.values()].filter(value => value !== undefined)
  }

  puts(): string[] {
    return [...this.#changes].filter(([, value]) => value !== undefined).map(([key]) => key)
  }

  /** Returns a function that adds the record's indexes, given the revision of the write. An unchanged record keeps its stored indexes. */
  stamp(key: string, record: T): (revision: number) => T {
    const base = this.#base.get(key)
    if (!this.#changes.has(key)) return () => record
    const same = isSameRecord(base, record)
    return revision => ({
      ...record,
      createIndex: base?.createIndex ?? revision,
      modifyIndex: base && same ? base.modifyIndex : revision,
    })
  }

  /** Returns the operations and conditions to commit. Omits deletions that are `covered` by another operation. */
  writes(covered: (key: string) => boolean = () => false): { ops: Op[]; compare: Compare[] } {
    const ops: Op[] = []
    for (const [key, value] of this.#changes) {
      const base = this.#base.get(key)
      if (value === undefined) {
        if ((base !== undefined || !this.#base.has(key)) && !covered(key)) ops.push({ op: 'delete', key })
      } else if (!isSameRecord(base, value)) ops.push(putRecord(key, value))
    }
    return { ops, compare: [...this.#base].map(([key, base]) => unchanged(key, base)) }
  }
}
