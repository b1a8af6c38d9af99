/**
 * Topics: names of what a read can depend on (`instances//web`, `config/mesh`, `kv/lead`), with the last revision that touched each and the
 * readers that wait for it. That revision is computed from the store alone: it is the newest one of the topic's records and of its floor
 * (`floors.ts`). So the index is the same on each server and after a restart, and never decreases. A topic whose subject does not exist has
 * the index of its floor, or else of its class.
 */
import { setImmediate } from 'node:timers'
import { timerDelay } from '../../lib/duration.ts'
import { earlyFloor, type Compare, type Op } from '../store/store.ts'
import { baseFloor, classOf, isNamed, mergeFloors, subjectOf } from './floors.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'

/** The result of a read. `index` is the X-Consul-Index; `topics` are what to wait on. */
export interface Reading<T> {
  value: T
  index: number
  topics: readonly string[]
}

interface Waiter {
  /** Called for each of its topics that a revision touched. */
  note?(topic: string): void
  /** Then called once, after that revision; after a restart without any `note`. */
  wake(revision: number, everything: boolean): void
}

/** Topics that have changed since the last call; undefined when any may have. */
export type Changed = ReadonlySet<string> | undefined

export interface Subscription {
  /** Returns the changes that were not reported yet, which the tables already show. The next callback still comes, but without them. */
  takePending(): Changed
  close(): void
}

/** Stands for all topics of a kind in a subscription. The callback gets those that changed. */
export function everyOf(kind: string): string {
  return `*${kind}`
}

/** The topic of the list of partitions. */
export const partitionsTopic = 'partitions'

/** Topics of the default partition that mean the same in all others. */
const ofCluster: ReadonlySet<string> = new Set(['acl-mode', 'ca-roots', 'server'])

/** A topic of a partition as the readers in other partitions name it. */
export function foreignTopic(partition: string, topic: string): string {
  return isForeign(topic) || ofCluster.has(topic) ? topic : `@${partition}/${topic}`
}

function isForeign(topic: string): boolean {
  return topic.startsWith('@')
}

/** What the topics of all partitions of a cluster share. */
interface Shared {
  byPartition: Map<string, Topics>
  /** Readers that wait for a topic of another partition, by the name that they gave it. */
  waiters: Map<string, Set<Waiter>>
}

/** Computes the indexes of a class elsewhere, so that no index is stored here for each of its topics. */
type ClassIndex = (subject: string) => number

const maxDead = 1000
/** Floors merged in one transaction, which compares each. */
const floorsAtOnce = 100

export class Topics {
  /** Of topics whose subject exists. */
  readonly #indexes = new Map<string, number>()
  /** The floors in the store. */
  readonly #floors = new Map<string, number>()
  /** The last revision that touched any topic of a kind. */
  readonly #latest = new Map<string, number>()
  readonly #classes = new Map<string, ClassIndex>()
  readonly #waiters = new Map<string, Set<Waiter>>()
  /** For classes with a ClassIndex: the topics that readers wait for. */
  readonly #waited = new Map<string, Set<string>>()
  /** Touched since the last commit, with the revision of the newest change. */
  readonly #touched = new Map<string, number>()
  readonly #lost = new Set<string>()
  /** Ends each running wait. */
  readonly #waits = new Set<() => void>()
  /** The revision of the change that is being applied. */
  #at = 1
  #base = 1
  #early = 1
  #everything = false
  /** How many floors there were when they were last counted, without those to merge. */
  #counted = 0

  readonly #partition: string
  readonly #shared: Shared

  /** `ofDefault`: the topics of the default partition, for another one. */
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

  /** The floor of a topic whose subject does not exist. */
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

  /** Names the revision of the changes that are applied next. */
  at(revision: number): void {
    this.#at = revision
  }

  /** Marks a topic as changed by the current revision, or by an earlier one that the record tells. */
  touch(topic: string, revision = this.#at): void {
    const known = this.#touched.get(topic)
    if (known === undefined || known < revision) this.#touched.set(topic, revision)
    this.#lost.delete(topic)
  }

  /** Like `touch`, for a deleted subject. */
  lose(topic: string): void {
    this.touch(topic)
    this.#lost.add(topic)
  }

  /** Topics that the current revision has touched so far. */
  touched(): Iterable<string> {
    return this.#touched.keys()
  }

  /** Takes over a floor of the store; undefined if it was merged into that of its class. */
  setFloor(name: string, revision: number | undefined): void {
    if (revision === undefined) this.#floors.delete(name)
    else if (name === baseFloor) this.#raise(() => (this.#base = Math.max(this.#base, revision)))
    else if (name === earlyFloor) this.#raise(() => (this.#early = revision))
    else this.#floors.set(name, revision)
  }

  /**
   * Merges floors of names that are gone into those of their classes, once there are `maxDead`. Counts them only after that many floors are
   * new, so that a call costs nothing otherwise.
   */
  surplusFloors(): { ops: Op[]; compare: Compare[] }[] {
    if (this.#floors.size < this.#counted + maxDead) return []
    const dead = [...this.#floors].filter(([name]) => isNamed(name) && !this.#indexes.has(subjectOf(name)))
    this.#counted = this.#floors.size - dead.length
    const parts: { ops: Op[]; compare: Compare[] }[] = []
    for (let i = 0; i < dead.length; i += floorsAtOnce) parts.push(mergeFloors(dead.slice(i, i + floorsAtOnce)))
    return parts
  }

  /** Many topics get a newer index: every reader looks again. */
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
      // Only for a store that was opened without floors.
      if (this.#floorOf(topic) < revision) this.#floors.set(topic, revision)
    }
    this.#touched.clear()
    this.#lost.clear()
  }

  /** Before everything is read again. */
  clear(): void {
    this.#indexes.clear()
    this.#floors.clear()
    this.#latest.clear()
    this.#touched.clear()
    this.#lost.clear()
    this.#base = 1
    this.#early = 1
  }

  /** After everything was read again: topics get the index that the store tells, and all readers are woken. */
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
      this.#remove(current, waiter)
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

/** True for what early writes are about: the data of peers. */
function isImported(topic: string): boolean {
  if (topic.startsWith('imported')) return true
  const isOfPeer = topic.startsWith('instances/') || topic.startsWith('virtual-ip/')
  return isOfPeer && topic[topic.indexOf('/') + 1] !== '/'
}
