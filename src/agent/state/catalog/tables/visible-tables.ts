/**
 * Filters the in-memory tables by one ACL token: every read leaves out the records that the token may not read, and reports that something
 * was hidden. The APIs read only through this class, so that a new endpoint cannot forget the check. A filtered read wakes on the same
 * changes (topics) as the unfiltered one.
 */
import { allowsImported, managementAuthorizer, type Authorizer, type Resource } from '../../../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../../../mesh/acl/entry-permissions.ts'
import { missingPermissions, type Permission } from '../../../../mesh/acl/permission.ts'
import type { HealthCheck } from '../../../../mesh/catalog/check.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import type { Node } from '../../../../mesh/catalog/node.ts'
import type { StoredPeering } from '../../../../mesh/peering/peering.ts'
import type { CheckServiceNode, NodeService } from '../../../../mesh/catalog/service.ts'
import type { Session } from '../../../../mesh/catalog/session.ts'
import type { ImportedService, KvRecord, Reading, Tables } from './tables.ts'

/** The readings that the APIs use. The unfiltered tables have the same type, for callers that may see everything. */
export type ReadTables = Pick<
  Tables,
  | 'revision'
  | 'waitFor'
  | 'indexOf'
  | 'latest'
  | 'subscribe'
  | 'nodes'
  | 'node'
  | 'services'
  | 'instances'
  | 'connectInstances'
  | 'ingressInstances'
  | 'gateways'
  | 'nodeServices'
  | 'checksOfNode'
  | 'checksOfService'
  | 'checksInState'
  | 'checksOfInstance'
  | 'configEntry'
  | 'configEntries'
  | 'protocol'
  | 'peerings'
  | 'peering'
  | 'importedPeers'
  | 'importedServices'
  | 'virtualIp'
  | 'virtualPorts'
  | 'defaultGroup'
  | 'partitionName'
  | 'kv'
  | 'kvList'
  | 'session'
  | 'sessions'
>

export interface Viewer {
  readonly authorizer: Authorizer
  /**
   * Called with the missing permissions when a read hides a record, or would hide it if `overlooks` were false. `isTold` is false for reads
   * whose response in Consul does not report that results were filtered.
   */
  onHidden(missing: readonly Permission[], isTold?: boolean): void
  /** If true, missing permissions are only reported, and nothing is left out. */
  readonly overlooks?: boolean
}

/** Asks the authorizer `by` for every permission that would make a hidden record visible. `own` is the caller's real authorizer. */
type Needs<T> = (record: T, by: Authorizer, own: Authorizer) => unknown

/** Maximum number of hidden records whose missing permissions are listed. The ACL report merges that many names into one entry anyway. */
export const maxNamed = 101

/** The missing permissions for hidden records, without duplicates. */
export function missingFor<T>(own: Authorizer, hidden: readonly T[], needs: Needs<T>): Permission[] {
  const missing = missingPermissions(own, by => hidden.slice(0, maxNamed).forEach(each => needs(each, by, own)))
  return [...new Map(missing.map(each => [`${each.resource} ${each.access} ${each.of} ${each.name}`, each])).values()]
}

/** Asks for the permissions needed to read an instance. It asks for all nodes, because the instance may move to another node. */
export function needsOfInstance({ node, service }: CheckServiceNode, by: Authorizer, own: Authorizer): void {
  if (service.peerName !== '') return void mayReadImported(by)
  by.allows('service', 'read', service.service)
  if (!own.allows('node', 'read', node.node)) by.allowsAll('node', 'read')
}

/** Whether the token may read a local or imported instance, including its node and checks. */
export function mayReadInstance(authorizer: Authorizer, { node, service }: CheckServiceNode): boolean {
  if (service.peerName !== '') return mayReadImported(authorizer)
  return authorizer.allows('service', 'read', service.service) && authorizer.allows('node', 'read', node.node)
}

export function mayReadImported(authorizer: Authorizer): boolean {
  return allowsImported(authorizer, 'service') && allowsImported(authorizer, 'node')
}

/**
 * Caches the visible part of an instance list for the last authorizer that read it; no other authorizer gets that result. The tables return
 * the same array until one of its instances changes.
 */
const lastVisible = new WeakMap<
  readonly CheckServiceNode[],
  { authorizer: Authorizer; value: CheckServiceNode[]; missing: readonly Permission[] }
>()

export class VisibleTables implements ReadTables {
  readonly #tables: ReadTables
  readonly #viewer: Viewer

  constructor(tables: ReadTables, viewer: Viewer) {
    this.#tables = tables
    this.#viewer = viewer
  }

  get revision(): number {
    return this.#tables.revision
  }

  waitFor(...given: Parameters<ReadTables['waitFor']>): Promise<boolean> {
    return this.#tables.waitFor(...given)
  }

  indexOf(topics: readonly string[]): number {
    return this.#tables.indexOf(topics)
  }

  latest(kind: 'kv' | 'config'): number {
    return this.#tables.latest(kind)
  }

  subscribe(...given: Parameters<ReadTables['subscribe']>): ReturnType<ReadTables['subscribe']> {
    return this.#tables.subscribe(...given)
  }

  nodes(): Reading<Node[]> {
    return this.#list(this.#tables.nodes(), (each, by) => seesNode(by, each.node), allOf('node'))
  }

  node(name: string): Reading<Node | undefined> {
    return this.#one(this.#tables.node(name), (each, by) => seesNode(by, each.node))
  }

  services(): Reading<Map<string, string[]>> {
    const reading = this.#tables.services()
    const all = [...reading.value]
    const visible = this.#visible(all, ([name], by) => seesService(by, name), allOf('service'))
    return visible === all ? reading : { ...reading, value: new Map(visible) }
  }

  instances(service: string, peer = ''): Reading<CheckServiceNode[]> {
    return this.#instances(this.#tables.instances(service, peer), peer)
  }

  /** Without permission to read the service, its proxies are hidden, too, whatever their names. */
  connectInstances(service: string, peer = ''): Reading<CheckServiceNode[]> {
    const reading = this.#tables.connectInstances(service, peer)
    return peer === '' ? this.#serving(service, reading) : this.#instances(reading, peer)
  }

  ingressInstances(service: string): Reading<CheckServiceNode[]> {
    return this.#serving(service, this.#tables.ingressInstances(service))
  }

  gateways(): Reading<CheckServiceNode[]> {
    return this.#instances(this.#tables.gateways(), '')
  }

  nodeServices(node: string): Reading<{ node: Node; services: NodeService[] } | undefined> {
    const reading = this.#one(this.#tables.nodeServices(node), (each, by) => seesNode(by, each.node.node))
    if (reading.value === undefined) return reading
    const services = this.#visible(reading.value.services, (each, by) => seesService(by, each.service))
    return { ...reading, value: { node: reading.value.node, services } }
  }

  checksOfNode(node: string): Reading<HealthCheck[]> {
    return this.#list(this.#tables.checksOfNode(node), (each, by) => seesCheck(by, each))
  }

  checksOfService(service: string): Reading<HealthCheck[]> {
    return this.#list(this.#tables.checksOfService(service), (each, by) => seesCheck(by, each))
  }

  checksInState(state: string): Reading<HealthCheck[]> {
    return this.#list(this.#tables.checksInState(state), (each, by) => seesCheck(by, each))
  }

  checksOfInstance(node: string, serviceId: string): HealthCheck[] {
    return this.#visible(this.#tables.checksOfInstance(node, serviceId), (each, by) => seesCheck(by, each))
  }

  configEntry<K extends ConfigEntryKind>(kind: K, name: string): Reading<EntryOf<K> | undefined> {
    return this.#one(this.#tables.configEntry(kind, name), (each, by) => seesEntry(by, each))
  }

  configEntries<K extends ConfigEntryKind>(kind: K): Reading<EntryOf<K>[]>
  configEntries(kind?: ConfigEntryKind): Reading<ConfigEntry[]>
  configEntries(kind?: ConfigEntryKind): Reading<ConfigEntry[]> {
    return this.#list(this.#tables.configEntries(kind), (each, by) => seesEntry(by, each))
  }

  /** Not filtered: it reveals only the protocol of a service whose name the caller already knows. */
  protocol(service: string): Reading<string> {
    return this.#tables.protocol(service)
  }

  peerings(): Reading<StoredPeering[]> {
    return this.#list(this.#tables.peerings(), (_each, by) => by.allows('peering', 'read'))
  }

  peering(name: string): Reading<StoredPeering | undefined> {
    return this.#one(this.#tables.peering(name), (_each, by) => by.allows('peering', 'read'))
  }

  importedPeers(): Iterable<string> {
    return this.#visible([...this.#tables.importedPeers()], (_each, by) => mayReadImported(by))
  }

  importedServices(peer: string): Reading<ImportedService[]> {
    return this.#list(this.#tables.importedServices(peer), (_each, by) => mayReadImported(by))
  }

  virtualIp(service: string, peer = ''): Reading<string | undefined> {
    return this.#one(this.#tables.virtualIp(service, peer), (_each, by) => (peer === '' ? seesService(by, service) : mayReadImported(by)))
  }

  virtualPorts(): ReturnType<Tables['virtualPorts']> {
    const all = this.#tables.virtualPorts()
    // The caller has asked for one name, so the others do not count as hidden results.
    return { ...all, value: all.value.filter(each => seesService(this.#authorizer, each.name)) }
  }

  /** Not filtered, so use the group only to look up data that is. */
  defaultGroup(): ReturnType<Tables['defaultGroup']> {
    return this.#tables.defaultGroup()
  }

  get partitionName(): string {
    return this.#tables.partitionName
  }

  kv(key: string): Reading<KvRecord | undefined> {
    return this.#one(this.#tables.kv(key), (each, by) => by.allows('key', 'read', each.key))
  }

  kvList(prefix: string): Reading<KvRecord[]> {
    if (this.#authorizer.allowsAll('key', 'read', prefix)) return this.#tables.kvList(prefix)
    return this.#list(this.#tables.kvList(prefix), (each, by) => by.allows('key', 'read', each.key), allOf('key', prefix))
  }

  session(id: string): Reading<Session | undefined> {
    return this.#one(this.#tables.session(id), (each, by) => by.allows('session', 'read', each.node))
  }

  sessions(): Reading<Session[]> {
    return this.#list(this.#tables.sessions(), (each, by) => by.allows('session', 'read', each.node), allOf('session'))
  }

  get #authorizer(): Authorizer {
    return this.#viewer.authorizer
  }

  /** Filters the proxies or gateways of a local service. All are hidden if the token may not read that service. */
  #serving(service: string, reading: Reading<CheckServiceNode[]>): Reading<CheckServiceNode[]> {
    const sees = (by: Authorizer) => seesService(by, service)
    if (sees(this.#authorizer)) return this.#instances(reading, '')
    this.#viewer.onHidden(missingPermissions(this.#authorizer, sees), false)
    return this.#viewer.overlooks ? this.#instances(reading, '') : { ...reading, value: [] }
  }

  #instances(reading: Reading<CheckServiceNode[]>, peer: string): Reading<CheckServiceNode[]> {
    if (peer !== '') return this.#list(reading, (_each, by) => mayReadImported(by))
    const authorizer = this.#authorizer
    if (authorizer === managementAuthorizer) return reading
    let known = lastVisible.get(reading.value)
    if (known?.authorizer !== authorizer) {
      const value = reading.value.filter(each => mayReadInstance(authorizer, each))
      const hidden = value.length === reading.value.length ? [] : reading.value.filter(each => !mayReadInstance(authorizer, each))
      known = { authorizer, value, missing: missingFor(authorizer, hidden, needsOfInstance) }
      lastVisible.set(reading.value, known)
    }
    if (known.value.length === reading.value.length) return reading
    this.#viewer.onHidden(known.missing)
    return this.#viewer.overlooks ? reading : { ...reading, value: known.value }
  }

  #one<T>(reading: Reading<T | undefined>, sees: Sees<T>): Reading<T | undefined> {
    if (reading.value === undefined || this.#visible([reading.value], sees).length > 0) return reading
    return { ...reading, value: undefined }
  }

  #list<T>(reading: Reading<T[]>, sees: Sees<T>, asked?: Permission): Reading<T[]> {
    const value = this.#visible(reading.value, sees, asked)
    return value === reading.value ? reading : { ...reading, value }
  }

  /** Filters records, and returns the same array if nothing is hidden. `asked` is the one permission that would cover the whole request. */
  #visible<T>(all: T[], sees: Sees<T>, asked?: Permission): T[] {
    const authorizer = this.#authorizer
    if (authorizer === managementAuthorizer) return all
    const first = all.findIndex(each => !sees(each, authorizer))
    if (first === -1) return all
    const visible = all.slice(0, first)
    const hidden: T[] = []
    for (const each of all.slice(first)) (sees(each, authorizer) ? visible : hidden).push(each)
    this.#viewer.onHidden(asked && !hasRuleFor(authorizer, asked) ? [asked] : missingFor(authorizer, hidden, sees))
    return this.#viewer.overlooks ? all : visible
  }
}

function allOf(resource: Resource, name = ''): Permission {
  return { resource, access: 'read', name, of: 'all' }
}

/** True if the token may read a new name under the prefix, which means that the hidden records are denied by more specific rules. */
function hasRuleFor(authorizer: Authorizer, { resource, access, name = '' }: Permission): boolean {
  return authorizer.allows(resource, access, `${name}\u{10ffff}`)
}

type Sees<T> = (value: T, by: Authorizer) => boolean

function seesNode(by: Authorizer, name: string): boolean {
  return by.allows('node', 'read', name)
}

function seesService(by: Authorizer, name: string): boolean {
  return by.allows('service', 'read', name)
}

function seesCheck(by: Authorizer, { node, serviceName }: HealthCheck): boolean {
  return seesNode(by, node) && (serviceName === '' || seesService(by, serviceName))
}

function seesEntry(by: Authorizer, entry: ConfigEntry): boolean {
  return mayReadEntry(by, entry.kind, 'name' in entry ? entry.name : '')
}
