/**
 * Builds the resources of one proxy and records the topics (names of catalog data) that they depend on. The version of a resource is a hash
 * of its content, so equal content has the same version, even after a restart. A snapshot is built in parts, and after a change `amend`
 * rebuilds only the parts that read the changed data.
 */
import { hash } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { BlockCache } from '../../../lib/collections/block-cache.ts'
import { withoutCommonEnds } from '../../../lib/collections/json-versions.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { resourceKey } from '../../../mesh/plan/plan.ts'
import type { Intentions, Resource, ResourceKind, ResourceValue, UpstreamName } from '../../../mesh/snapshot/snapshot.ts'
import type { NameChange } from '../../../wire/snapshots/name-subscriptions.ts'
import { ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Reading } from '../../state/catalog/tables/topics.ts'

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
  | 'defaultGroup'
  | 'exportsFor'
  | 'indexOf'
  | 'protocol'
  | 'peering'
  | 'peerings'
  | 'externalNames'
  | 'suspensions'
  | 'revocations'
  | 'drain'
  | 'stops'
  | 'pendingChanges'
  | 'trustBundle'
  | 'importedServices'
  | 'importedName'
  | 'importedNames'
  | 'preparedQueries'
  | 'virtualIp'
  | 'virtualIpOwner'
  | 'virtualIpOwners'
  | 'virtualPorts'
  | 'reservations'
  | 'clusterIps'
  | 'pod'
>

/** Values shared by all proxies of this agent. */
export interface SnapshotContext {
  tables: SnapshotTables
  ca: { readonly trustDomain: string; roots(): Reading<{ roots: readonly { rootCert: string }[] }>; namesServer?(name: string): boolean }
  /** Cluster-wide facts that are sent with the CA's roots. */
  cluster?: Pick<Tables, 'generation' | 'revoked'>
  /** The node whose proxies are served. */
  node: string
  datacenter: string
  /** The action for calls that no intention matches. Pass a function if it can change. */
  defaultAction: 'allow' | 'deny' | (() => Reading<'allow' | 'deny'>)
  /** Whether sidecars report calls that only the default action allows. */
  reportsDefaultCalls?: () => Reading<boolean>
  /** The unfiltered tables, set if `tables` is filtered by a token. Use them only for decisions that reveal nothing to the proxy. */
  unfiltered?: SnapshotTables
  /** Whether the token of the proxy may act for a service. Absent if it may for all. */
  mayWrite?: (service: string) => Reading<boolean>
  /** Stores a name's virtual address in the background. */
  reserveAddress?: (name: UpstreamName, derived: string) => void
  /** The names that the sidecar has subscribed to. */
  names?: Iterable<string> | undefined
  /** True if the proxy runs on its agent's host. Such a proxy must not use a registration that is marked `runsElsewhere`. */
  isLocalProxy?: boolean | undefined
  /** True if the proxy cannot apply the source address `host`. */
  lacksHostSource?: boolean | undefined
  /** True if the proxy or its client agent runs the previous release. */
  isOutdated?: boolean | undefined
  /** Set by `why`, so that its plan lacks what an Envoy ignores: last resorts, and subsets at peers. */
  isEnvoy?: boolean | undefined
  /** True if the cluster does not persist its data. */
  isTemporary?: boolean
}

/** Limits for one proxy. Resources beyond them are left out, in order. */
export const snapshotLimits = { maxUpstreams: 4096, maxImportedPerPeer: 10_000 } as const

/**
 * Maximum JSON length of the endpoints in one part. Without it, a service could multiply its endpoints through subsets until its callers
 * refuse their whole snapshots.
 */
const maxEndpointsLength = 8 * 1024 * 1024

interface Part {
  /** Builds the part again. Absent for the part that collects what a group reads and adds outside of its `part` calls. */
  build?: ((builder: SnapshotBuilder) => unknown) | undefined
  result: unknown
  resources: readonly Resource[]
  topics: readonly string[]
  index: number
  /** Set if the part belongs to the group of this key. */
  owner?: { family: Family; key: string }
  /** Set if the part's result is the list of this family's keys. */
  listOf?: Family
  isSummary?: true
}

/**
 * A family has one group of parts for each key, such as a peer or a subscribed name. Only `summary` depends on the groups, so `amend` can
 * add, replace and remove them.
 */
interface Family {
  build: (key: string, builder: SnapshotBuilder) => boolean | void
  groups: Map<string, Part[]>
  /** The keys for which `build` has returned true. */
  accepted: Set<string>
  summary?: Part
}

/** The keys whose groups are to be removed, and those whose groups are to be built. A key in both is replaced. */
interface Regrouping {
  drop: Set<string>
  add: Set<string>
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
  #names: Family | undefined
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
    const { version } = kind === 'intentions' ? digestOf(value as Intentions, intentionsText) : digestOf(fitting)
    this.#resources.set(key, { kind, name, version, value: fitting } as Resource)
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
    this.#names = { build: (name, group) => group.part(part => build(name, part)), groups: new Map(), accepted: new Set() }
    for (const name of names) this.#addGroup(this.#names, name)
  }

  /**
   * Runs `build` for each of the distinct keys that `list` returns, and then `summarize` with the keys for which `build` has returned true.
   * After a change, `amend` builds only the keys that are new or concerned. All three functions must follow the rules of `part`. `list`
   * must not add resources, and `build` must not call `groups`.
   */
  groups(
    list: (builder: SnapshotBuilder) => readonly string[],
    build: (key: string, builder: SnapshotBuilder) => boolean,
    summarize: (keys: string[], builder: SnapshotBuilder) => void,
  ): void {
    const family: Family = { build, groups: new Map(), accepted: new Set() }
    const listed = this.#include({ ...buildPart(list), listOf: family })
    const keys = () => listed.result as readonly string[]
    for (const key of keys()) this.#addGroup(family, key)
    const accepted = () => {
      const { size } = family.accepted
      return size === keys().length ? keys().slice() : size === 0 ? [] : keys().filter(key => family.accepted.has(key))
    }
    family.summary = this.#include({ ...buildPart(part => summarize(accepted(), part)), isSummary: true })
  }

  /** The parts that `build` makes become parts of this builder, so that a change within a large group builds only one of them. */
  #addGroup(family: Family, key: string): Part[] {
    const builder = new SnapshotBuilder()
    const result = family.build(key, builder)
    const parts = [...builder.#parts]
    const inParts = new Set(parts.flatMap(part => part.resources))
    const { value: resources, topics, index } = builder.reading([...builder.#resources.values()].filter(each => !inParts.has(each)))
    if (resources.length + topics.length > 0) parts.unshift({ result, resources, topics, index })
    for (const part of parts) this.#include(Object.assign(part, { owner: { family, key } }))
    family.groups.set(key, parts)
    if (result) family.accepted.add(key)
    return parts
  }

  #include(part: Part): Part {
    this.#parts.add(part)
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
   * Rebuilds the parts that read a changed topic, and adds and drops subscribed names. Returns undefined if a new builder has to build
   * everything: a changed topic was read outside of the parts, or a part outside of the groups now has another result or other resource
   * names.
   */
  amend(changed: ReadonlySet<string>, { add, drop }: Pick<NameChange, 'add' | 'drop'> = { add: [], drop: [] }): Amendment | undefined {
    const isChanged = (topic: string) => changed.has(topic)
    if (this.reading(undefined).topics.some(isChanged) || (add.length > 0 && !this.#names)) return undefined
    const amendment: Amendment = { resources: [], topics: [] }
    const stale = changed.size === 0 ? [] : [...this.#parts].filter(part => part.topics.some(isChanged))
    const regroupings = new Map<Family, Regrouping>()
    if (this.#names) regroupings.set(this.#names, { drop: new Set(drop), add: new Set(add.filter(name => !this.#names!.groups.has(name))) })
    const summaries = new Set<Part>()
    // A family's list part comes before the parts of its groups, so removed keys are known first.
    for (const part of stale) {
      const { owner, listOf } = part
      if (owner) {
        const regrouping = regroupings.get(owner.family) ?? { drop: new Set(), add: new Set() }
        if (regrouping.drop.has(owner.key) || this.#rebuild(part, amendment)) continue
        regroupings.set(owner.family, { drop: regrouping.drop.add(owner.key), add: regrouping.add.add(owner.key) })
      } else if (listOf) {
        const [before, next] = [part.result, buildPart(part.build!)]
        this.#update(part, next, amendment)
        if (!isSameJson(before, next.result)) regroupings.set(listOf, regroupingBetween(before as string[], next.result as string[]))
      } else if (part.isSummary) summaries.add(part)
      else if (!this.#rebuild(part, amendment)) return undefined
    }
    for (const [family, regrouping] of regroupings) {
      this.#regroup(family, regrouping, amendment)
      if (family.summary) summaries.add(family.summary)
    }
    for (const part of summaries) if (!this.#rebuild(part, amendment)) return undefined
    return amendment
  }

  /** Returns false, and changes nothing, if the part now has another result or other names of resources. */
  #rebuild(part: Part, amendment: Amendment): boolean {
    const next = part.build && buildPart(part.build)
    if (!next || !hasSameResources(part, next) || !isDeepStrictEqual(part.result, next.result)) return false
    this.#update(part, next, amendment)
    return true
  }

  #regroup(family: Family, { drop, add }: Regrouping, amendment: Amendment): void {
    const lost = this.#remove([...drop].flatMap(key => family.groups.get(key) ?? []))
    for (const key of drop) for (const keys of [family.groups, family.accepted]) keys.delete(key)
    const added = [...add].flatMap(key => this.#addGroup(family, key))
    for (const { kind, name } of [...lost, ...added.flatMap(part => part.resources)])
      amendment.resources.push(this.get(kind, name) ?? { kind, name, version: '', value: null })
    for (const part of added) for (const topic of part.topics) amendment.topics.push(topic)
  }

  /**
   * Whether the snapshot uses this copy of a resource. If several parts build the same resource, the snapshot uses the first part's copy.
   */
  #isInUse(resource: Resource): boolean {
    return this.#resources.get(resourceKey(resource)) === resource
  }

  /** Replaces a part by its rebuilt version. `next` must have the same resource names. */
  #update(part: Part, next: Part, amendment: Amendment): void {
    for (const resource of next.resources.filter((_, i) => this.#isInUse(part.resources[i]!))) {
      this.#resources.set(resourceKey(resource), resource)
      amendment.resources.push(resource)
    }
    const known = new Set(part.topics)
    for (const topic of next.topics) if (!known.has(topic)) amendment.topics.push(topic)
    Object.assign(part, next)
  }

  /** Removes parts, and returns their resources that were in use. If another part has one of these resources, its copy is used from now on. */
  #remove(parts: readonly Part[]): Resource[] {
    const lost = parts.flatMap(part => part.resources.filter(each => this.#isInUse(each)))
    for (const resource of lost) this.#resources.delete(resourceKey(resource))
    for (const part of parts) this.#parts.delete(part)
    const shared = new Set(lost.filter(({ kind }) => kind !== 'name').map(({ name }) => name))
    if (shared.size > 0) for (const part of this.#parts) if (part.resources.some(({ name }) => shared.has(name))) this.#include(part)
    return lost
  }
}

function buildPart(build: (builder: SnapshotBuilder) => unknown): Part {
  const builder = new SnapshotBuilder()
  const result = build(builder)
  const { value: resources, topics, index } = builder.finish()
  return { build, result, resources, topics, index }
}

function hasSameResources({ resources: before }: Part, { resources: after }: Part): boolean {
  return before.length === after.length && before.every(({ kind, name }, i) => kind === after[i]!.kind && name === after[i]!.name)
}

function regroupingBetween(before: readonly string[], after: readonly string[]): Regrouping {
  const [old, next] = withoutCommonEnds(before, after).map(keys => new Set(keys)) as [Set<string>, Set<string>]
  return { drop: new Set([...old].filter(key => !next.has(key))), add: new Set([...next].filter(key => !old.has(key))) }
}

/** Reused values are the same objects (catalog/endpoints.ts), so they are not hashed again. */
const digests = new WeakMap<object, { version: string; length: number }>()

export function versionOf(value: object): string {
  return digestOf(value).version
}

const blockVersions = new BlockCache(versionOf)

/** Intentions may name a thousand peers, so a change hashes only the blocks of sources that differ. */
function intentionsText(value: Intentions): string {
  return JSON.stringify({ ...value, sources: blockVersions.of(value.sources) })
}

function digestOf<T extends object>(value: T, textOf: (value: T) => string = JSON.stringify): { version: string; length: number } {
  let digest = digests.get(value)
  if (digest === undefined) {
    const text = textOf(value)
    digests.set(value, (digest = { version: hash('sha256', text, 'base64url').slice(0, 22), length: text.length }))
  }
  return digest
}
