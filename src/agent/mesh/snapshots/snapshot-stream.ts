/**
 * The snapshot stream of one proxy. It first sends all resources, and then only sets of changed resources. Each set ends with a `sync` line
 * and is never split. A `sync` line is also sent regularly when nothing changes.
 */
import { randomUUID } from 'node:crypto'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { logInternalError } from '../../../lib/internal-error.ts'
import type { Logger } from '../../../lib/log.ts'
import { resourceKey } from '../../../mesh/plan/plan.ts'
import {
  names as resourceNames,
  type Resource,
  type SnapshotLine,
  type SyncMarker,
  type UpstreamName,
} from '../../../mesh/snapshot/snapshot.ts'
import { nextHeartbeatMs } from '../../../wire/proxies/internal-api.ts'
import { applyNameChange, type NameChange } from '../../../wire/snapshots/name-subscriptions.ts'
import { snapshotDigest } from '../../../wire/snapshots/snapshot-digest.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Changed, Reading, Subscription } from '../../state/catalog/tables/topics.ts'
import type { Amendment } from './snapshot-builder.ts'

/** Changes within this time are sent as one set, so that a flapping check causes few updates in a proxy. */
export const coalesceMs = 20

/**
 * Each change of the proxy's subscribed names adds a subscription to the tables. At this number, the subscriptions are merged into one,
 * which also stops watching topics that are no longer read.
 */
const maxSubscriptions = 64

interface StreamParts {
  tables: Tables
  gather: () => { found: boolean; reading: Reading<Resource[]> }
  /** Rebuilds only the changed parts. Returns undefined if `gather` must rebuild everything. */
  amend: (changed: ReadonlySet<string>, change?: NameChange) => Amendment | undefined
  /** Returns all topics that the present resources depend on. */
  topics: () => readonly string[]
  /** The subscribed names, which `gather` reads. Undefined if the receiver cannot change them. */
  names: Set<string> | undefined
  /** The open streams of this agent by their `namesKey`. */
  byKey: Map<string, SnapshotStream>
  clock: Clock
  logger: Logger | undefined
  onLines: (lines: SnapshotLine[]) => void
  held: string | undefined
}

export class SnapshotStream {
  readonly #proxyId: string
  readonly #parts: StreamParts
  readonly #sent = new Map<string, Resource>()
  #subscriptions: Subscription[] = []
  #namesKey = ''
  #heartbeat: Timer | undefined
  #pause: Timer | undefined
  #changed = false
  /** Topics that changed since the last set; undefined if everything has to be built. */
  #stale: Set<string> | undefined = new Set()
  #closed = false

  constructor(proxyId: string, first: Reading<Resource[]>, parts: StreamParts) {
    this.#proxyId = proxyId
    this.#parts = parts
    this.#watch(first.topics)
    const all = this.#difference(first.value)
    const isHeld = parts.held !== undefined && parts.held === snapshotDigest([...this.#sent].map(([key, { version }]) => [key, version]))
    this.#say(isHeld ? [] : all, { ...(isHeld && { isHeld }), ...this.#nextKey() })
  }

  close(): void {
    this.#closed = true
    this.#parts.byKey.delete(this.#namesKey)
    for (const each of this.#subscriptions) each.close()
    this.#heartbeat?.cancel()
    this.#pause?.cancel()
  }

  /** Sends the pending changes now. A `sync` is sent even if there are none. */
  flush(): void {
    if (!this.#closed) this.#tell(true)
  }

  /**
   * Changes the subscribed names and sends the resulting resources at once. Reserved names affect the whole snapshot, so they are refused
   * and need a new stream.
   */
  changeNames(change: NameChange): boolean {
    if ([...change.add, ...change.drop].some(resourceNames.isReserved) || !applyNameChange(this.#parts.names!, change)) return false
    this.#tell(true, change)
    return true
  }

  #nextKey(): Pick<SyncMarker, 'namesKey'> {
    const { names, byKey } = this.#parts
    if (!names) return {}
    byKey.delete(this.#namesKey)
    byKey.set((this.#namesKey = randomUUID()), this)
    return { namesKey: this.#namesKey }
  }

  /**
   * Lists the peer services in the sent snapshot that no `imported-services` entry allows this proxy to call. It leaves out host-wide names
   * without a port, which are sent whether or not anybody calls them.
   */
  refusedImports(): UpstreamName[] {
    return [...this.#sent.values()].flatMap(({ kind, value }) =>
      kind === 'upstream' && value?.refusedCaller !== undefined && (value.listen || !value.nameAccess)
        ? { service: value.service, peer: value.peer }
        : [],
    )
  }

  /** True if the proxy has an HTTP proxy port, or has looked up a name. */
  callsByName(): boolean {
    return [...(this.#parts.names ?? [])].some(each => each === resourceNames.captured || !resourceNames.isReserved(each))
  }

  #watch(topics: readonly string[]): void {
    for (const each of this.#subscriptions.splice(0)) each.close()
    this.#watchAlso(topics)
  }

  #watchAlso(topics: readonly string[]): void {
    const onChange = (changed: Changed) => {
      this.#note(changed)
      this.#onChange()
    }
    this.#subscriptions.push(this.#parts.tables.subscribe(() => topics, onChange))
  }

  #note(changed: Changed): void {
    if (changed === undefined) this.#stale = undefined
    else for (const topic of changed) this.#stale?.add(topic)
  }

  /** Sends the first change at once, and those that follow closely as one set. */
  #onChange(): void {
    this.#changed = true
    if (this.#pause !== undefined || this.#closed) return
    this.#tell()
    this.#pause = this.#parts.clock.after(coalesceMs, () => {
      this.#pause = undefined
      if (this.#changed) this.#onChange()
    })
  }

  #tell(needsSync = false, change?: NameChange): void {
    this.#changed = false
    try {
      // A set of changes must show a single revision, so include the changes that the subscriptions have not delivered yet.
      for (const each of this.#subscriptions) this.#note(each.takePending())
      const amendment = this.#stale && this.#parts.amend(this.#stale, change)
      const lines = amendment ? this.#amended(amendment) : this.#rebuild()
      this.#stale = new Set()
      if (lines.length > 0 || needsSync) this.#say(lines, change && this.#nextKey())
    } catch (error) {
      this.#stale = undefined
      // An internal error stops this stream only. No more `sync` is sent, so that the proxy sees its data getting old.
      this.#heartbeat?.cancel()
      if (this.#parts.logger)
        logInternalError(this.#parts.logger, error, 'building a snapshot; the proxy keeps the last one', { proxyId: this.#proxyId })
    }
  }

  #amended({ resources, topics }: Amendment): Resource[] {
    if (this.#subscriptions.length >= maxSubscriptions) this.#watch(this.#parts.topics())
    else if (topics.length > 0) this.#watchAlso(topics)
    return this.#unsent(resources)
  }

  #rebuild(): Resource[] {
    const { found, reading } = this.#parts.gather()
    this.#watch(reading.topics)
    return found ? this.#difference(reading.value) : this.#gone(reading.value)
  }

  /** Resources that the proxy does not have yet. They count as sent from now on. */
  #unsent(resources: readonly Resource[]): Resource[] {
    const lines: Resource[] = []
    for (const resource of resources) {
      const key = resourceKey(resource)
      if (this.#sent.get(key)?.version !== resource.version) lines.push(resource)
      if (resource.value === null) this.#sent.delete(key)
      // Store even an unchanged resource, so that the stream and its builder hold the same copy.
      else this.#sent.set(key, resource)
    }
    return lines
  }

  /** Returns the unsent resources of a complete snapshot, and deletions for those that it no longer has. */
  #difference(resources: readonly Resource[]): Resource[] {
    const lines = this.#unsent(resources)
    if (this.#sent.size === resources.length) return lines
    const present = new Set(resources.map(resourceKey))
    for (const [key, { kind, name }] of this.#sent) {
      if (present.has(key)) continue
      this.#sent.delete(key)
      lines.push({ kind, name, version: '', value: null })
    }
    return lines
  }

  /**
   * Marks a deregistered proxy as draining, so that callers move to other instances. If `resources` is empty, the proxy keeps its current
   * ones.
   */
  #gone(resources: readonly Resource[]): Resource[] {
    const marked = (resources.length > 0 ? resources : [...this.#sent.values()]).map(each => {
      if (each.kind !== 'self' || each.value!.deregistered) return each
      return Object.assign({}, each, { version: `${each.version}-gone`, value: { ...each.value, draining: true, deregistered: true } })
    })
    return this.#difference(marked)
  }

  #say(resources: readonly Resource[], more?: Pick<SyncMarker, 'isHeld' | 'namesKey'>): void {
    this.#heartbeat?.cancel()
    this.#heartbeat = this.#parts.clock.after(nextHeartbeatMs(this.#parts.clock.monotonicMs()), () => this.#say([]))
    const { tables, clock } = this.#parts
    this.#parts.onLines([...resources, { kind: 'sync', revision: tables.revision, ...more, nowMs: clock.nowMs() }])
  }
}
