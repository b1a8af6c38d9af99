/**
 * An in-memory table of independent records, found by key without regard to case and listed in key order. Reads return topics: the names
 * that a blocking query waits on.
 */
import { indexed } from './instances-table.ts'
import type { Change } from '../records.ts'
import type { Reading, Topics } from './topics.ts'
import { compareText } from '../../../../lib/collections/order.ts'

export class RecordTable<T> {
  readonly #topics: Topics
  readonly #className: string
  readonly #grouped: boolean
  readonly #records = new Map<string, T>()
  /** Cached list of each group, dropped when one of its records changes. */
  readonly #lists = new Map<string, T[]>()
  /** The sorted keys of each listed group, dropped when a key is added or deleted. */
  readonly #keys = new Map<string, string[]>()

  /** `className` is also the topic of the whole list. A grouped table has another topic for each first part of its keys. */
  constructor(topics: Topics, className: string, options: { grouped?: boolean } = {}) {
    this.#topics = topics
    this.#className = className
    this.#grouped = options.grouped ?? false
  }

  clear(): void {
    this.#records.clear()
    this.#lists.clear()
    this.#keys.clear()
  }

  apply(change: Change): void {
    const key = keyOf(change.path)
    const topic = `${this.#className}/${key}`
    this.#topics.touch(this.#className)
    if (this.#grouped) {
      this.#topics.touch(`${this.#className}/${change.path[0]!}`)
      this.#lists.delete(change.path[0]!)
      if (change.value === undefined || !this.#records.has(key)) this.#keys.delete(change.path[0]!)
    }
    if (change.value === undefined) {
      this.#records.delete(key)
      this.#topics.lose(topic)
    } else {
      this.#records.set(key, indexed(change) as T)
      this.#topics.touch(topic)
    }
  }

  get(...path: string[]): Reading<T | undefined> {
    const key = keyOf(path)
    return this.#topics.read(this.#records.get(key), `${this.#className}/${key}`)
  }

  /** The index of the whole list. */
  get index(): number {
    return this.#topics.read(undefined, this.#className).index
  }

  /** Finds a record without returning topics, for lookups that nothing waits on. */
  find(wanted: (record: T) => boolean): T | undefined {
    for (const record of this.#records.values()) if (wanted(record)) return record
    return undefined
  }

  /** Returns all records, unsorted and without topics. */
  values(): Iterable<T> {
    return this.#records.values()
  }

  /** The list of a group is the same array until the group changes. Do not modify it. */
  list(group?: string): Reading<T[]> {
    const recordsOf = (keys: string[]) => keys.map(key => this.#records.get(key)!)
    if (group === undefined) return this.#topics.read(recordsOf(this.#sortedKeys('')), this.#className)
    const keysOfGroup = () => this.#keys.getOrInsertComputed(group, () => this.#sortedKeys(`${group}/`))
    const list = this.#lists.getOrInsertComputed(group, () => recordsOf(keysOfGroup()))
    return this.#topics.read(list, `${this.#className}/${group}`)
  }

  #sortedKeys(start: string): string[] {
    return [...this.#records.keys()].filter(key => key.startsWith(start)).sort(compareText)
  }
}

function keyOf(path: readonly string[]): string {
  return path.map(part => part.toLowerCase()).join('/')
}
