/**
 * A topic names data that a read can depend on (`instances//web`, `config/mesh`, `kv/lead`). This file tracks each topic's index, and the
 * readers that wait for it to change.
 * The index is computed from the store alone: it is the newest revision among the topic's records and its floor, the stored revision of its
 * last deletion (`floors.ts`). So the index is the same on each server and after a restart, and never decreases. A topic without records
 * has the index of its floor, or else of the floor of its class, such as `config/KIND` for a config entry.
 */
import { setImmediate } from 'node:timers'
import { timerDelay } from '../../../../lib/duration.ts'
import { earlyFloor, type Compare, type Op } from '../../store/store.ts'
import { baseFloor, classOf, isNamed, mergeFloors, subjectOf } from '../floors.ts'
import { defaultPartition } from '../../../../mesh/names/partition-name.ts'

/** The result of a read. `index` is the X-Consul-Index; `topics` are what to wait on. */
export interface Reading<T> {
  value: T
  index: number
  topics: readonly string[]
}

interface Waiter {
  /** Called for each of the waiter's topics that a revision changed. */
  note?(topic: string): void
  /** Called once for the revision, after the `note` calls. `everything` means that any topic may have changed, as after a restart. */
  wake(revision: number, everything: boolean): void
}

/** Topics that have changed since the last call; undefined when any may have. */
export type Changed = ReadonlySet<string> | undefined

export interface Subscription {
  /**
   * Returns the changes that were not reported yet, which the tables already show. The next callback still runs, but without these changes.
   */
  takePending(): Changed
  close(): void
}

/** Returns a wildcard that subscribes to all topics of a kind. The callback gets the topics that changed. */
export function everyOf(kind: string): string {
  return `*${kind}`
}

/** The topic of the list of partitions. */
export const partitionsTopic = 'partitions'

/** Cluster-wide topics, which the default partition tracks for all partitions. */
const ofCluster: ReadonlySet<string> = new Set(['acl-mode', 'ca-roots', 'revoked', 'server'])

/** Returns the name by which readers in other partitions refer to a topic of `partition`. */
export function foreignTopic(partition: string, topic: string): string {
  return isForeign(topic) || ofCluster.has(topic) ? topic : `@${partition}/${topic}`
}

function isForeign(topic: string): boolean {
  return topic.startsWith('@')
}

/** State that the `Topics` of all partitions share. */
interface Shared {
  byPartition: Map<string, Topics>
  /** Readers that wait for a topic of another partition, by the topic's `foreignTopic` name. */
  waiters: Map<string, Set<Waiter>>
}

/** Computes the index of a topic on demand, for a class of topics whose indexes are not stored here. */
type ClassIndex = (subject: string) => number

const maxDead = 1000
/** Number of floors merged in one transaction, which needs a condition for each. */
const floorsAtOnce = 100

export class Topics {
  /** Index of each topic that has records. */
  readonly #indexes = new Map<string, number>()
  /** The floors in the store. */
  readonly #floors = new Map<string, number>()
  /** The last revision that touched any topic of a kind. */
  readonly #latest = new Map<string, number>()
  readonly #classes = new Map<string, ClassIndex>()
  readonly #waiters = new Map<string, Set<Waiter>>()
  /** For classes with a ClassIndex: the topics that readers wait for. */
  readonly #waited = new Map<string, Set<string>>()
  /** Topics changed since the last commit, each with the revision of its newest change. */
  readonly #touched = new Map<string, number>()
  readonly #lost = new Set<string>()
  /** Functions that cancel the pending `waitFor` calls. */
  readonly #waits = new Set<() => void>()
  /** The revision of the change that is being applied. */
  #at = 1
  #base = 1
  #early = 1
  #everything = false
  /** Number of floors at the last scan of `surplusFloors`, excluding those that it chose to merge. */
  #counted = 0

  readonly #partition: string
  readonly #shared: Shared

  /** For a non-default partition, pass the default partition's topics as `ofDefault`. */
  constructor(partition = defaultPartition, ofDefault?: Topics) {
    this.#partition = partition
    this.#shared = ofDefault ? ofDefault.#shared : { byPartition: new Map(), waiters: new Map() }
    this.#shared.byPartition.set(partition, this)
    if (!ofDefault) return
    this.#base = ofDefault.#base
    this.#early = ofDefault.#early
  }

  /** Sets the ClassIndex of a class of topics. */
  delegate(className: string, index: ClassIndex): void {
    this.#classes.set(className, index)
    this.#waited.set(className, new Set())
  }

  indexOf(topic: string): number {
    const kind = kindOf(topic)
    if (this.#isElsewhere(topic)) {
      const { byPartition } = this.#shared
      const ofDefault = byPartition.get(defaultPartition)!
      if (!isForeign(topic)) return ofDefault.indexOf(topic)
      return byPartition.get(kind.slice(1))?.indexOf(topic.slice(kind.length + 1)) ?? ofDefault.indexOf(partitionsTopic)
    }
    const delegated = this.#classes.get(kind)
    const own = delegated ? delegated(topic.slice(kind.length + 1)) : (this.#indexes.get(topic) ?? this.#floorOf(topic))
    return Math.max(own, this.#base, this.#early > 1 && isImported(topic) ? this.#early : 1)
  }

  #isElsewhere(topic: string): boolean {
    return isForeign(topic) || (this.#partition !== defaultPartition && ofCluster.has(topic))
  }

  /** Returns the floor of a topic without records: its own, or else the floor of the nearest class that has one. */
  #floorOf(topic: string): number {
    for (let at: string | undefined = topic; at !== undefined; at = classOf(at)) {
      const floor = this.#floors.get(at)
      if (floor !== undefined) return floor
    }
    return 1
  }

  /** The floor of that name in the store; 1 without one. */
  floor(name: string): number {
    return this.#floors.get(name) ?? 1
  }

  /** The last revision that touched any topic of a kind. */
  latest(kind: string): number {
    return Math.max(this.#latest.get(kind) ?? 1, this.#floors.get(kind) ?? 1, this.#base)
  }

  read<T>(value: T, ...topics: string[]): Reading<T> {
    let index = 1
    for (const topic of topics) index = Math.max(index, this.indexOf(topic))
    return { value, index, topics }
  }

  /** Sets the revision of the changes that are applied next. */
  at(revision: number): void {
    this.#at = revision
  }

  /** Marks a topic as changed by the current revision, or by the earlier `revision` of a record. */
  touch(topic: string, revision = this.#at): void {
    const known = this.#touched.get(topic)
    if (known === undefined || known < revision) this.#touched.set(topic, revision)
    this.#lost.delete(topic)
  }

  /** Like `touch`, for a topic whose last record was deleted. */
  lose(topic: string): void {
    this.touch(topic)
    this.#lost.add(topic)
  }

  /** Topics that the current revision has touched so far. */
  touched(): Iterable<string> {
    return this.#touched.keys()
  }

  /** Records a floor from the store. `revision` is undefined if the floor was merged into the floor of its class. */
  setFloor(name: string, revision: number | undefined): void {
    if (revision === undefined) this.#floors.delete(name)
    else if (name === baseFloor) this.#raise(() => (this.#base = Math.max(this.#base, revision)))
    else if (name === earlyFloor) this.#raise(() => (this.#early = revision))
    else this.#floors.set(name, revision)
  }

  /**
   * Returns transactions that merge the floors of deleted names into the floors of their classes. It scans only after `maxDead` new floors,
   * so other calls cost nothing.
   */
  surplusFloors(): { ops: Op[]; compare: Compare[] }[] {
    if (this.#floors.size < this.#counted + maxDead) return []
    const dead = [...this.#floors].filter(([name]) => isNamed(name) && !this.#indexes.has(subjectOf(name)))
    this.#counted = this.#floors.size - dead.length
    const parts: { ops: Op[]; compare: Compare[] }[] = []
    for (let i = 0; i < dead.length; i += floorsAtOnce) parts.push(mergeFloors(dead.slice(i, i + floorsAtOnce)))
    return parts
  }

  /** Raises a floor that applies to many topics, so the next commit wakes every reader. */
  #raise(set: () => void): void {
    set()
    this.#everything = true
  }

  /** The topics of a delegated class that readers wait for. */
  waited(className: string): ReadonlySet<string> {
    return this.#waited.get(className)!
  }

  /** Ends a revision: its topics get their new index, then waiting readers are woken. */
  commit(revision: number): void {
    const wake = new Set<Waiter>()
    const note = (topic: string, waiters: Set<Waiter> | undefined) => {
      for (const waiter of waiters ?? []) {
        waiter.note?.(topic)
        wake.add(waiter)
      }
    }
    for (const topic of this.#touched.keys()) {
      note(topic, this.#waiters.get(topic))
      note(topic, this.#waiters.get(everyOf(kindOf(topic))))
      if (this.#shared.waiters.size === 0) continue
      const foreign = foreignTopic(this.#partition, topic)
      note(foreign, this.#shared.waiters.get(foreign))
    }
    this.#settle()
    if (this.#everything) this.#wakeAll(revision)
    else for (const waiter of wake) waiter.wake(revision, false)
  }

  #settle(): void {
    for (const [topic, revision] of this.#touched) {
      const kind = kindOf(topic)
      if (revision > (this.#latest.get(kind) ?? 0)) this.#latest.set(kind, revision)
      if (this.#classes.has(kind)) continue
      if (!this.#lost.has(topic)) {
        this.#indexes.set(topic, revision)
        continue
      }
      this.#indexes.delete(topic)
      // This happens only with a store that was opened without floors.
      if (this.#floorOf(topic) < revision) this.#floors.set(topic, revision)
    }
    this.#touched.clear()
    this.#lost.clear()
  }

  /** Forgets all indexes. Call it before the store is loaded again. */
  clear(): void {
    this.#indexes.clear()
    this.#floors.clear()
    this.#latest.clear()
    this.#touched.clear()
    this.#lost.clear()
    this.#base = 1
    this.#early = 1
  }

  /** Call it after the store was loaded again: topics get their indexes from the loaded records and floors, and all readers are woken. */
  restart(revision: number): void {
    this.#settle()
    for (const [name, floor] of this.#floors) if (floor > (this.#indexes.get(name) ?? floor)) this.#indexes.set(name, floor)
    this.#wakeAll(revision)
  }

  #wakeAll(revision: number): void {
    this.#everything = false
    const wake = new Set([...this.#waiters.values()].flatMap(waiters => [...waiters]))
    const own = foreignTopic(this.#partition, '')
    for (const [topic, waiters] of this.#shared.waiters) {
      const isOwn = isForeign(topic) ? topic.startsWith(own) : this.#partition === defaultPartition
      if (isOwn) for (const waiter of waiters) wake.add(waiter)
    }
    for (const waiter of wake) waiter.wake(revision, true)
  }

  /** Resolves true once one of the topics is newer than `index`, false on timeout or abort. */
  waitFor(topics: readonly string[], index: number, timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
    if (topics.some(topic => this.indexOf(topic) > index)) return Promise.resolve(true)
    if (signal?.aborted || timeoutMs <= 0) return Promise.resolve(false)
    return new Promise(resolve => {
      const end = (changed: boolean) => {
        clearTimeout(timer)
        signal?.removeEventListener('abort', onAbort)
        this.#waits.delete(onAbort)
        this.#remove(topics, waiter)
        resolve(changed)
      }
      const onAbort = () => end(false)
      const waiter: Waiter = {
        wake(revision) {
          if (revision > index) end(true)
        },
      }
      const timer = setTimeout(() => end(false), timerDelay(timeoutMs))
      this.#waits.add(onAbort)
      signal?.addEventListener('abort', onAbort, { once: true })
      this.#add(topics, waiter)
    })
  }

  /** Ends every wait as if it had timed out. */
  close(): void {
    for (const end of this.#waits) end()
    if (this.#partition !== defaultPartition) this.#shared.byPartition.delete(this.#partition)
  }

  /**
   * Calls back with the changed topics, at most once in a macrotask. `topics` is called again after each callback, which costs nothing
   * while it returns the same array.
   */
  subscribe(topics: () => readonly string[], onChange: (changed: Changed) => void): Subscription {
    let current: readonly string[] = topics()
    let queued = false
    let closed = false
    let changed: Set<string> | undefined = new Set()
    const takePending = () => {
      const taken = changed
      changed = new Set()
      return taken
    }
    const call = () => {
      queued = false
      if (closed) return
      onChange(takePending())
      if (closed) return
      const next = topics()
      if (next === current) return
      const kept = new Set(next)
      const dropped = current.filter(topic => !kept.has(topic))
      this.#remove(dropped, waiter)
      current = next
      this.#add(current, waiter)
    }
    const waiter: Waiter = {
      note: topic => void changed?.add(topic),
      wake: (_revision, everything) => {
        if (everything) changed = undefined
        if (queued) return
        queued = true
        setImmediate(call)
      },
    }
    this.#add(current, waiter)
    return {
      takePending,
      close: () => {
        closed = true
        this.#remove(current, waiter)
      },
    }
  }

  #add(topics: readonly string[], waiter: Waiter): void {
    for (const topic of topics) {
      const all = this.#waitersLike(topic)
      const waiters = all.get(topic)
      if (waiters) waiters.add(waiter)
      else {
        all.set(topic, new Set([waiter]))
        this.#waited.get(kindOf(topic))?.add(topic)
      }
    }
  }

  #remove(topics: readonly string[], waiter: Waiter): void {
    for (const topic of topics) {
      const all = this.#waitersLike(topic)
      const waiters = all.get(topic)
      waiters?.delete(waiter)
      if (waiters?.size !== 0) continue
      all.delete(topic)
      this.#waited.get(kindOf(topic))?.delete(topic)
    }
  }

  #waitersLike(topic: string): Map<string, Set<Waiter>> {
    return this.#isElsewhere(topic) ? this.#shared.waiters : this.#waiters
  }
}

function kindOf(topic: string): string {
  const slash = topic.indexOf('/')
  return slash < 0 ? topic : topic.slice(0, slash)
}

/** True for topics of data imported from peers, which readers see before it is durable (early writes). */
function isImported(topic: string): boolean {
  if (topic.startsWith('imported')) return true
  const isOfPeer = topic.startsWith('instances/') || topic.startsWith('virtual-ip/')
  return isOfPeer && topic[topic.indexOf('/') + 1] !== '/'
}
