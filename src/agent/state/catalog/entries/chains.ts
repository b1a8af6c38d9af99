/**
 * Compiles discovery chains from the config entries in the in-memory tables, and returns the topics (change notifications) that each chain
 * depends on. Also checks whether all affected chains stay valid when an entry is written or deleted.
 */
import { chainKinds, namesIn } from '../../../../mesh/routing/routed-names.ts'
import { filterInSlices } from '../../../../lib/time/slices.ts'
import { isSameJson } from '../../../../lib/collections/same-json.ts'
import { MeshError } from '../../../../lib/errors.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import { membersOnlyIn } from '../../../../mesh/config/sameness-group.ts'
import { NameIndex } from '../../../../mesh/names/name-index.ts'
import {
  chainLimits,
  compileChain,
  measureChain,
  type ChainEntries,
  type ChainRequest,
  type CompiledChain,
} from '../../../../mesh/routing/discovery-chain-compiler.ts'
import { type ChainTarget, type DiscoveryChain, targetId } from '../../../../mesh/routing/discovery-chain.ts'
import { isSameName, nameKey } from '../../../../mesh/names/service-name.ts'
import { readTogether } from '../tables/read-set.ts'
import { routingDefaults } from '../tables/routing-defaults.ts'
import type { Tables } from '../tables/tables.ts'
import type { Reading } from '../tables/topics.ts'
import { isOwnTarget } from '../../../../mesh/routing/exported.ts'
import { asWritten, groupsNamedBy } from '../../../../mesh/sharing/group-expansion.ts'
import type { Change } from '../../../../mesh/access/entry-changes.ts'
import { changedTables, type EntryTables } from './changed-tables.ts'
import { demandLength } from './chain-lengths.ts'
import { targetsOf } from '../../../../mesh/validation/unknown-peer-notes.ts'

export type ChainTables = Pick<Tables, 'configEntry' | 'configEntries' | 'defaultGroup' | 'indexOf' | 'partitionName' | 'peering'>
type ListTables = Pick<Tables, 'configEntries'>

/** Reads entries from the tables and records which ones were read. */
class TableEntries implements ChainEntries {
  readonly topics = new Set<string>()
  index = 1
  readonly partition: string
  readonly #tables: Omit<ChainTables, 'indexOf'>

  constructor(tables: Omit<ChainTables, 'indexOf'>) {
    this.#tables = tables
    this.partition = tables.partitionName
  }

  router = (service: string) => this.#get('service-router', service)
  splitter = (service: string) => this.#get('service-splitter', service)
  resolver = (service: string) => this.#get('service-resolver', service)
  serviceDefaults = (service: string) => this.#get('service-defaults', service)
  proxyDefaults = () => this.#read(routingDefaults(this.#tables))
  samenessGroup = (name: string) => this.#get('sameness-group', name)
  defaultGroup = () => {
    const group = this.#read(this.#tables.defaultGroup())
    return group && this.samenessGroup(group.name)
  }
  groups = () => this.#read(this.#tables.configEntries('sameness-group'))
  hasPeering = (name: string) => this.#read(this.#tables.peering(name)) !== undefined
  regionOfPeer = (peer: string) => this.#read(this.#tables.peering(peer))?.remote.locality?.region

  #get<K extends ConfigEntryKind>(kind: K, name: string): EntryOf<K> | undefined {
    return this.#read(this.#tables.configEntry(kind, name))
  }

  #read<T>({ value, index, topics }: Reading<T>): T {
    this.index = Math.max(this.index, index)
    for (const topic of topics) this.topics.add(topic)
    return value
  }
}

/** Maximum number of cached chains for one set of tables. The cache is cleared when it is full. */
const maxRemembered = 4096
const remembered = new WeakMap<ChainTables, Map<string, Reading<CompiledChain>>>()

/** Returns the compiled chain. It is cached until one of its config entries changes, so a change of health does not recompile it. */
export function readChain(tables: ChainTables, request: ChainRequest): Reading<CompiledChain> {
  let known = remembered.get(tables)
  if (known === undefined || known.size >= maxRemembered) remembered.set(tables, (known = new Map()))
  const key = JSON.stringify(request)
  const before = known.get(key)
  if (before !== undefined && tables.indexOf(before.topics) === before.index) return before
  const reading = readChainOnce(tables, request)
  known.set(key, reading)
  return reading
}

/** Compiles a chain without caching it. Use it for requests with arbitrary parameters, which would displace the cached chains. */
export function readChainOnce(tables: ChainTables, request: ChainRequest): Reading<CompiledChain> {
  const entries = new TableEntries(tables)
  const value = compileChain(request, entries)
  return { value, index: entries.index, topics: [...entries.topics] }
}

/** Describes a caller on this node, for showing a chain to an operator. */
export function callerOn(node: string, tables: Pick<Tables, 'node'>): ChainRequest['localCaller'] {
  return { region: tables.node(node).value?.locality?.region }
}

/** Compiles the chain as it would be after the change. */
export function compileWithChange(tables: EntryTables, request: ChainRequest, change: Change): CompiledChain {
  return compileChain(request, new TableEntries(changedTables(tables, [change])))
}

/** True if local calls to the service fail over, by its resolver or by the default sameness group. */
export function failsOver(tables: Pick<Tables, 'configEntry' | 'defaultGroup'>, service: string): Reading<boolean> {
  return readTogether(reads => {
    const resolver = reads.read(tables.configEntry('service-resolver', service))
    if (resolver === undefined) return reads.read(tables.defaultGroup()) !== undefined
    return Object.keys(resolver.failover ?? {}).length > 0 || Boolean(resolver.redirect?.samenessGroup)
  })
}

/** Names that have a router, a splitter or a resolver, sorted. */
export function chainNames(tables: ListTables): Reading<string[]> {
  const readings = chainKinds.map(kind => tables.configEntries(kind))
  const names = new Set(readings.flatMap(({ value }) => value.map(({ name }) => name)))
  const index = Math.max(...readings.map(reading => reading.index))
  return { value: [...names].sort(), index, topics: readings.flatMap(({ topics }) => topics) }
}

/**
 * Returns the target to which a mesh gateway forwards a peer's connections without reading their requests. Only a chain that starts with a
 * resolver has one. The resolver's failover is ignored, and connections are never forwarded to another peer, partition or datacenter.
 */
export function passedThrough(chain: DiscoveryChain): ChainTarget | undefined {
  const target = chain.targets[chain.nodes[chain.startNode]?.resolver?.target ?? '']
  return target && isOwnTarget(target, chain) ? target : undefined
}

/** Kinds of entries that chains are compiled from. */
const graphKinds: ReadonlySet<string> = new Set([
  ...chainKinds,
  'service-defaults',
  'proxy-defaults',
  'exported-services',
  'sameness-group',
])

/** True if an entry of this kind makes its name callable like a service. */
export function beginsChain(kind: ConfigEntryKind): boolean {
  return (chainKinds as readonly string[]).includes(kind)
}

export function concernsChains(kind: ConfigEntryKind): boolean {
  return graphKinds.has(kind)
}

/** Throws unless all chains that the change affects are valid in `after`, which includes the changes that are made together with it. */
export function demandValidChains(before: EntryTables, after: EntryTables, datacenter: string, change: Change): void {
  const exported = exportedNames(after)
  const entries = new TableEntries(after)
  const stored = new TableEntries(before)
  const changed = `${change.kind}/${change.name}`
  for (const service of concerned(before, after, change, datacenter)) {
    const request = { service, datacenter }
    const compiled = measureChain(request, entries)
    if (!compiled.ok) throw new MeshError('invalid', compiled.problem, { reason: compiled.reason })
    const crossing = exported.has(nameKey(service)) ? crossingOf(compiled.chain) : undefined
    if (crossing !== undefined)
      throw new MeshError('invalid', `peer exported service ${JSON.stringify(service)} contains cross-${crossing}`)
    demandLength(compiled, () => measureChain(request, stored), changed, entries)
    if (entries.splitter(service) && entries.resolver(service)) demandValidForTcp(request, stored, entries)
  }
  // A service without a chain of its own has only one list of members, which always fits.
  for (const service of addsDefaultMember(change.entry, before) ? chainNames(after).value : []) {
    const compiled = measureChain({ service, datacenter }, entries)
    if (compiled.ok) demandLength(compiled, () => measureChain({ service, datacenter }, stored), changed, entries)
  }
}

function addsDefaultMember(next: ConfigEntry | undefined, tables: EntryTables): boolean {
  if (next?.kind !== 'sameness-group' || !next.defaultForFailover) return false
  return membersOnlyIn(next, tables.defaultGroup().value, tables.partitionName).length > 0
}

/** An upstream with the protocol `tcp` skips the splitter, and so may reach a resolver that no split leads to. */
function demandValidForTcp(named: Pick<ChainRequest, 'service' | 'datacenter'>, before: ChainEntries, after: ChainEntries): void {
  const request = { ...named, overrides: { overrideMeshGateway: {}, overrideProtocol: 'tcp' } }
  const compiled = measureChain(request, after)
  if (compiled.ok || !measureChain(request, before).ok) return
  const advice = `correct or delete service-resolver/${named.service}, which applies to upstreams with the protocol tcp`
  throw new MeshError('invalid', `${compiled.problem}; ${advice}`)
}

const withoutDefaultFailover = new WeakMap<Tables, { index: number; names: string[] }>()

/** Returns the names whose callers get no failover to the default sameness group, because it would make their chains too long. */
export async function namesWithoutDefaultFailover(tables: Tables, datacenter: string): Promise<string[]> {
  const index = tables.latest('config')
  const known = withoutDefaultFailover.get(tables)
  if (known?.index === index) return known.names
  const entries = new TableEntries(tables)
  const names = await filterInSlices(chainNames(tables).value, service => {
    const measured = measureChain({ service, datacenter }, entries)
    return measured.ok && measured.length > Math.max(chainLimits.maxServedLength, measured.ownLength)
  })
  withoutDefaultFailover.set(tables, { index, names })
  return names
}

const exportedByEntry = new WeakMap<ConfigEntry, Set<string>>()

/** Names that are exported to a peer or to a sameness group, which may gain one, in lower case. */
function exportedNames(tables: EntryTables): Set<string> {
  const entry = asWritten(tables.configEntry('exported-services', tables.partitionName).value)
  if (!entry) return new Set()
  return exportedByEntry.getOrInsertComputed(entry, () => {
    const toPeers = entry.services.filter(({ consumers }) => consumers.some(({ peer, samenessGroup }) => peer || samenessGroup))
    return new Set(toPeers.map(({ name }) => nameKey(name)))
  })
}

/** Returns the names of the services whose chains the change may affect. */
function concerned(before: EntryTables, tables: EntryTables, { kind, name }: Change, datacenter: string): Iterable<string> {
  if (kind === 'exported-services') {
    // Only a name with routing entries can have an invalid chain, or one that leaves the partition.
    const added = exportedNames(tables).difference(exportedNames(before))
    return [...added].filter(service => chainKinds.some(each => tables.configEntry(each, service).value))
  }
  if (kind === 'sameness-group') {
    const resolvers = tables.configEntries('service-resolver').value.filter(each => groupsNamedBy(each).includes(nameKey(name)))
    // A group that lists this cluster makes the routes and splits to it local.
    const routing = [...tables.configEntries('service-router').value, ...tables.configEntries('service-splitter').value]
    const toOwnName = routing.filter(entry => targetsOf(entry).some(each => isSameName(each?.peer ?? '', datacenter)))
    return new Set([...resolvers, ...toOwnName].flatMap(each => namesLeadingTo(tables, each.name).value))
  }
  if (kind === 'proxy-defaults') {
    if (isSameJson(routingDefaults(before).value, routingDefaults(tables).value)) return []
    return new Set(chainKinds.flatMap(each => tables.configEntries(each).value.map(entry => entry.name)))
  }
  return namesLeadingTo(tables, name).value
}

const byReference = new NameIndex(namesIn)

/** Returns the service and the names whose entries refer to it, directly or indirectly. No other chain can contain the service. */
export function namesLeadingTo(tables: ListTables, service: string): Reading<string[]> {
  return readTogether(reads => {
    const lists = chainKinds.map(kind => reads.read(tables.configEntries(kind)))
    const found = new Map([[nameKey(service), service]])
    // The loop also visits the names that it adds.
    for (const to of found.keys()) {
      for (const { name } of lists.flatMap(list => byReference.find(list, to))) found.set(nameKey(name), name)
    }
    return [...found.values()]
  })
}

/**
 * Describes the part of a chain that leads to another datacenter or partition, which a peer's callers cannot reach. Undefined if there is
 * none.
 */
function crossingOf({ nodes, targets, datacenter, partition }: DiscoveryChain): string | undefined {
  const elsewhere = (id: string) => targets[id]?.datacenter !== undefined && targets[id].datacenter !== datacenter
  for (const { resolver } of Object.values(nodes)) {
    if (resolver && elsewhere(resolver.target)) return 'datacenter resolver redirect'
    // A redirect to a sameness group has a target of its own. It is exempt, so that removing the first member is never refused.
    if (resolver && targets[resolver.target]!.partition !== partition && resolver.target === targetId(targets[resolver.target]!))
      return 'partition resolver redirect, route or split'
    if (resolver?.failover?.targets.some(elsewhere)) return 'datacenter failover'
  }
  return undefined
}
