/**
 * Builds the resources of one proxy and records every table reading they depend on. The version of a resource is a hash of its content, so
 * equal content has the same version, even after a restart. After a change, `amend` builds only the parts that read it.
 */
import { hash } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { resourceKey } from '../../mesh/plan/plan.ts'
import type { Resource, ResourceKind, ResourceValue } from '../../mesh/snapshot/snapshot.ts'
import type { NameChange } from '../../wire/name-subscriptions.ts'
import { ReadSet } from '../catalog/read-set.ts'
import type { Tables } from '../catalog/tables.ts'
import type { Reading } from '../catalog/topics.ts'

/** The tables that a snapshot is built from. */
export type SnapshotTables = Pick<
  Tables,
  | 'partitionName'
  | 'foreign'
  | 'partitions'
  | 'nodeServices'
  | 'services'
  | 'instances'
  | 'connectInstances'
  | 'gateways'
  | 'gatewayRestarts'
  | 'configEntry'
  | 'configEntries'
  | 'indexOf'
  | 'protocol'
  | 'peering'
  | 'peerings'
  | 'externalNames'
  | 'suspensions'
  | 'trustBundle'
  | 'importedServices'
  | 'preparedQueries'
  | 'virtualIp'
  | 'virtualIpOwner'
  | 'virtualIpOwners'
  | 'clusterIps'
  | 'pod'
>

/** Values shared by all proxies of this agent. */
export interface SnapshotContext {
  tables: SnapshotTables
  ca: { readonly trustDomain: string; roots(): Reading<{ roots: readonly { rootCert: string }[] }>; namesServer?(name: string): boolean }
  /** The node whose proxies are served. */
  node: string
  datacenter: string
  /** A reading where it may change. */
  defaultAction: 'allow' | 'deny' | (() => Reading<'allow' | 'deny'>)
  /** Whether sidecars tell of calls that only the default allows. */
  reportsDefaultCalls?: () => Reading<boolean>
  /** Set if `tables` show only what a token may read: all of them, for decisions that reveal nothing. */
  unfiltered?: SnapshotTables
  /** Whether the token of the proxy may act for a service. Absent if it may for all. */
  mayWrite?: (service: string) => Reading<boolean>
  /** The names that the sidecar has subscribed to. */
  names?: Iterable<string> | undefined
  /** The proxy runs on the host of its agent, so it must not follow a registration that `runsElsewhere`. */
  isLocalProxy?: boolean | undefined
  /** The cluster stores nothing. */
  isTemporary?: boolean
}

/** Limits for one proxy. Resources beyond them are left out, in order. */
export const snapshotLimits = { maxUpstreams: 4096, maxEndpoints: 1024, maxImportedPerPeer: 10_000 } as const

/** Of the endpoints in one part, as JSON. A service could otherwise multiply its own by subsets, until its callers refuse their whole snapshots. */
const maxEndpointsLength = 8 * 1024 * 1024

interface Part {
  /** Set for the part of a subscribed name. */
  name?: string | undefined
  build: (builder: SnapshotBuilder) => unknown
  result: unknown
  resources: readonly Resource[]
  topics: readonly string[]
  index: number
}

export interface Amendment {
  /** The resources that may have changed. Deleted ones have a null value. */
  resources: Resource[]
  /** Topics that the snapshot may not have depended on before. */
  topics: string[]
}

export class SnapshotBuilder extends ReadSet {
  readonly #resources = new Map<string, Resource>()
  readonly #parts = new Set<Part>()
  /** The parts of subscribed names. Nothing else depends on their outline, so `amend` can add, replace and remove them. */
  readonly #named = new Map<string, Part>()
  #buildName: ((name: string, builder: SnapshotBuilder) => void) | undefined
  #endpointsLength = 0

  get(kind: ResourceKind, name: string): Resource | undefined {
    return this.#resources.get(`${kind}/${name}`)
  }

  /** Adds a resource, unless one of this kind and name exists. */
  add<K extends ResourceKind>(kind: K, name: string, value: ResourceValue<K>): void {
    const key = `${kind}/${name}`
    if (this.#resources.has(key)) return
    if (kind === 'endpoints' && this.#endpointsLength <= maxEndpointsLength) this.#endpointsLength += digestOf(value).length
    const fitting = kind === 'endpoints' && this.#endpointsLength > maxEndpointsLength ? { endpoints: [] } : value
    this.#resources.set(key, { kind, name, version: versionOf(fitting), value: fitting } as Resource)
  }

  /**
   * Runs `build` with a builder of its own, adds its resources and returns its result. `amend` may run it again, so it must read tables
   * through that builder only, and have no other effects.
   */
  part<T>(build: (builder: SnapshotBuilder) => T): T {
    return this.#include(buildPart(build)).result as T
  }

  /** Builds a part for each subscribed name. `amend` uses `build` for the names that are added later. */
  namedParts(names: Iterable<string>, build: (name: string, builder: SnapshotBuilder) => void): void {
    this.#buildName = build
    for (const name of names) this.#include(this.#namedPart(name))
  }

  #namedPart(name: string): Part {
    return { ...buildPart(part => this.#buildName!(name, part)), name }
  }

  #include(part: Part): Part {
    this.#parts.add(part)
    if (part.name !== undefined) this.#named.set(part.name, part)
    for (const resource of part.resources) {
      const key = resourceKey(resource)
      if (!this.#resources.has(key)) this.#resources.set(key, resource)
    }
    return part
  }

  finish(): Reading<Resource[]> {
    const own = this.reading([...this.#resources.values()])
    if (this.#parts.size === 0) return own
    const all = new ReadSet()
    for (const { topics, index } of this.#parts) all.read({ value: undefined, topics, index })
    return all.reading(all.read(own))
  }

  /**
   * Builds the parts again that read a changed topic, and adds and drops names. Undefined if a new builder has to build everything: a changed topic
   * was read outside of the parts, or a part that is not that of a name now has another result, other topics or other names of resources.
   */
  amend(changed: ReadonlySet<string>, { add, drop }: Pick<NameChange, 'add' | 'drop'> = { add: [], drop: [] }): Amendment | undefined {
    const isChanged = (topic: string) => changed.has(topic)
    if (this.reading(undefined).topics.some(isChanged) || (add.length > 0 && !this.#buildName)) return undefined
    const amended: Resource[] = []
    const removed = new Set(drop.flatMap(name => this.#named.get(name) ?? []))
    const added = add.filter(name => !this.#named.has(name)).map(name => this.#namedPart(name))
    for (const part of changed.size === 0 ? [] : this.#parts) {
      if (!part.topics.some(isChanged) || removed.has(part)) continue
      const next = { ...buildPart(part.build), name: part.name }
      if (isDeepStrictEqual(outlineOf(part), outlineOf(next))) amended.push(...this.#update(part, next))
      else if (part.name === undefined) return undefined
      else {
        removed.add(part)
        added.push(next)
      }
    }
    const touched = [...this.#remove(removed), ...added.flatMap(part => this.#include(part).resources)]
    const resources = touched.map(({ kind, name }) => this.get(kind, name) ?? { kind, name, version: '', value: null })
    // The roots of a called peer outlast its upstreams (roots.ts).
    if (resources.some(({ kind, value }) => kind === 'roots' && value === null)) return undefined
    return { resources: [...amended, ...resources], topics: added.flatMap(part => part.topics) }
  }

  /** Whether the snapshot has this part's copy of a resource. If several parts build the same resource, it has the copy of the first. */
  #isInUse(resource: Resource): boolean {
    return this.#resources.get(resourceKey(resource)) === resource
  }

  /** `next` has the same outline. */
  #update(part: Part, next: Part): Resource[] {
    const updated = next.resources.filter((_, i) => this.#isInUse(part.resources[i]!))
    for (const resource of updated) this.#resources.set(resourceKey(resource), resource)
    Object.assign(part, next)
    return updated
  }

  /** Returns the resources that were taken from these parts. Another part that has such a resource provides it from now on. */
  #remove(parts: ReadonlySet<Part>): Resource[] {
    const lost = [...parts].flatMap(part => part.resources.filter(each => this.#isInUse(each)))
    for (const resource of lost) this.#resources.delete(resourceKey(resource))
    for (const part of parts) {
      this.#parts.delete(part)
      this.#named.delete(part.name!)
    }
    const shared = new Set(lost.filter(({ kind }) => kind !== 'name').map(({ name }) => name))
    if (shared.size > 0) for (const part of this.#parts) if (part.resources.some(({ name }) => shared.has(name))) this.#include(part)
    return lost
  }
}

function buildPart(build: Part['build']): Part {
  const builder = new SnapshotBuilder()
  const result = build(builder)
  const { value: resources, topics, index } = builder.finish()
  return { build, result, resources, topics, index }
}

function outlineOf({ result, topics, resources }: Part): unknown[] {
  return [result, topics, resources.map(resourceKey)]
}

/** Reused values are the same objects (endpoints.ts), so they are not hashed again. */
const digests = new WeakMap<object, { version: string; length: number }>()

export function versionOf(value: object): string {
  return digestOf(value).version
}

function digestOf(value: object): { version: string; length: number } {
  let digest = digests.get(value)
  if (digest === undefined) {
    const text = JSON.stringify(value)
    digests.set(value, (digest = { version: hash('sha256', text, 'base64url').slice(0, 22), length: text.length }))
  }
  return digest
}
