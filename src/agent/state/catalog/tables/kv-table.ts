/**
 * In-memory table of the KV store, in byte order of the keys. Deleting a key or a prefix stores the revision of the deletion (a floor), so
 * that the blocking-query index of a prefix never decreases. More than `maxDeletions` floors are merged into one, which applies to every
 * prefix.
 */
import { SortedKeys } from '../../../lib/sorted-keys.ts'
import { floorPrefix, floorValue, type Compare, type Op } from '../../store/store.ts'
import type { Change, KvRecord } from '../records.ts'
import type { Reading, Topics } from './topics.ts'

const maxDeletions = 4096
const ofKey = 'kv/'
const ofTree = 'kv-tree/'

export class KvTable {
  readonly #topics: Topics
  readonly #records = new Map<string, KvRecord>()
  #keys = new SortedKeys()
  /** Cached result of the latest listing, shared by its readers until a key under the prefix changes. */
  #listed: { prefix: string; records: KvRecord[] } | undefined
  /** Locked keys by the session that holds them. */
  readonly #held = new Map<string, Set<string>>()
  /** Deleted keys and deleted prefixes with the revision of the deletion. */
  readonly #deleted = new Map<string, number>()
  readonly #deletedTrees = new Map<string, number>()

  constructor(topics: Topics) {
    this.#topics = topics
    topics.delegate('kv', key => this.#indexOfKey(key))
    topics.delegate('kv-prefix', prefix => this.#indexOfPrefix(prefix))
  }

  clear(): void {
    this.#records.clear()
    this.#deleted.clear()
    this.#deletedTrees.clear()
    this.#held.clear()
    this.#listed = undefined
    this.#keys = new SortedKeys()
  }

  /** Records a floor, or forgets it if `revision` is undefined. Returns false if the floor belongs to another table. */
  applyFloor(name: string, revision: number | undefined): boolean {
    const [prefix, deleted] = name.startsWith(ofKey) ? [ofKey, this.#deleted] : [ofTree, this.#deletedTrees]
    if (!name.startsWith(prefix)) return false
    const key = name.slice(prefix.length)
    if (revision === undefined) deleted.delete(key)
    else {
      deleted.set(key, revision)
      this.#topics.touch('kv', revision)
    }
    return true
  }

  surplusFloors(): { ops: Op[]; compare: Compare[] }[] {
    if (this.#deleted.size + this.#deletedTrees.size <= maxDeletions) return []
    const merged: Op[] = [ofKey, ofTree].map(prefix => ({ op: 'delete-prefix', prefix: `${floorPrefix}${prefix}` }))
    return [{ ops: [{ op: 'put', key: `${floorPrefix}kv`, value: floorValue }, ...merged], compare: [] }]
  }

  apply(key: string, change: Change): void {
    if (this.#listed && key.startsWith(this.#listed.prefix)) this.#listed = undefined
    if (change.value === undefined) this.#remove(key)
    else this.#add(key, change)
    this.#topics.touch(`kv/${key}`)
    this.#touchPrefixes(`kv-prefix/${key}`)
  }

  /** Like `apply` for the deletion of each key under a prefix, but touches only the topics that readers wait for. */
  deleteTree(prefix: string, revision: number): void {
    this.#topics.touch('kv', revision)
    for (const topic of this.#topics.waited('kv')) {
      const key = topic.slice('kv/'.length)
      if (key.startsWith(prefix) && this.#records.has(key)) this.#topics.touch(topic, revision)
    }
    for (const topic of this.#topics.waited('kv-prefix')) {
      const waited = topic.slice('kv-prefix/'.length)
      if (prefix.startsWith(waited) || (waited.startsWith(prefix) && this.hasKeys(waited))) this.#topics.touch(topic, revision)
    }
    for (const held of this.#held.values()) for (const key of held) if (key.startsWith(prefix)) this.#hold(key, undefined)
    for (const key of this.#keys.removeUnder(prefix)) this.#records.delete(key)
    this.#listed = undefined
  }

  hasKeys(prefix: string): boolean {
    const [first] = this.#keys.from(prefix)
    return first?.startsWith(prefix) ?? false
  }

  /**
   * Wakes the readers of each prefix of a key. Readers may wait on ten thousand prefixes, and a long key has a thousand prefixes, so this
   * iterates over the smaller set.
   */
  #touchPrefixes(longest: string): void {
    const waited = this.#topics.waited('kv-prefix')
    if (waited.size < longest.length) {
      for (const topic of waited) if (longest.startsWith(topic)) this.#topics.touch(topic)
      return
    }
    for (let end = 'kv-prefix/'.length; end <= longest.length; end += 1) {
      const topic = longest.slice(0, end)
      if (waited.has(topic)) this.#topics.touch(topic)
    }
  }

  get(key: string): Reading<KvRecord | undefined> {
    return this.#topics.read(this.#records.get(key), `kv/${key}`)
  }

  /**
   * The index of an empty list also changes with its neighbours: the keys that have the longest common prefix with `prefix`. Consul does
   * so, and clients that wait for several prefixes in turn rely on it.
   */
  list(prefix: string): Reading<KvRecord[]> {
    const records = this.#under(prefix)
    const reading = this.#topics.read(records, `kv-prefix/${prefix}`)
    return records.length > 0 ? reading : { ...reading, topics: [...reading.topics, `kv-prefix/${this.#sharedWithNeighbours(prefix)}`] }
  }

  #sharedWithNeighbours(prefix: string): string {
    const [after = ''] = this.#keys.from(prefix)
    return prefix.slice(0, Math.max(sharedLength(this.#keys.before(prefix) ?? '', prefix), sharedLength(after, prefix)))
  }

  heldBy(session: string): KvRecord[] {
    return [...(this.#held.get(session) ?? [])].map(key => this.#records.get(key)!)
  }

  /** Sessions that hold a key. */
  holders(): string[] {
    return [...this.#held.keys()]
  }

  /** Records which session holds a key. */
  #hold(key: string, session: string | undefined): void {
    const before = this.#records.get(key)?.session
    if (before === session) return
    if (before) {
      const held = this.#held.get(before)
      held?.delete(key)
      if (held?.size === 0) this.#held.delete(before)
    }
    if (!session) return
    const held = this.#held.get(session)
    if (held) held.add(key)
    else this.#held.set(session, new Set([key]))
  }

  #add(key: string, change: Change): void {
    this.#hold(key, (change.value as KvRecord).session)
    if (!this.#records.has(key)) this.#keys.add(key)
    const { createIndex, modifyIndex } = change
    const { value, flags, lockIndex, session } = change.value as Omit<KvRecord, 'key'>
    // Listing the fields is several times faster than copying the object.
    const record: KvRecord = { key, value, flags, lockIndex, createIndex, modifyIndex }
    if (session !== undefined) record.session = session
    this.#records.set(key, record)
  }

  #remove(key: string): void {
    this.#hold(key, undefined)
    if (this.#records.delete(key)) this.#keys.remove(key)
  }

  #indexOfKey(key: string): number {
    const record = this.#records.get(key)
    if (record) return record.modifyIndex
    let index = Math.max(this.#topics.floor('kv'), this.#deleted.get(key) ?? 0)
    for (const [tree, revision] of this.#deletedTrees) if (key.startsWith(tree)) index = Math.max(index, revision)
    return index
  }

  #indexOfPrefix(prefix: string): number {
    if (prefix === '') return this.#topics.latest('kv')
    let index = this.#topics.floor('kv')
    for (const { modifyIndex } of this.#under(prefix)) index = Math.max(index, modifyIndex)
    for (const [key, revision] of this.#deleted) if (revision > index && key.startsWith(prefix)) index = revision
    for (const [tree, revision] of this.#deletedTrees) {
      if (revision > index && (tree.startsWith(prefix) || prefix.startsWith(tree))) index = revision
    }
    return index
  }

  #under(prefix: string): KvRecord[] {
    if (this.#listed?.prefix !== prefix) this.#listed = { prefix, records: this.#keys.under(prefix).map(key => this.#records.get(key)!) }
    return this.#listed.records
  }
}

function sharedLength(a: string, b: string): number {
  let length = 0
  while (length < a.length && length < b.length && a[length] === b[length]) length += 1
  return length
}
