/**
 * Resolves DNS names from the catalog, and returns the topics that each answer depends on. Critical instances are never returned. Instances
 * of a peer are found only under the name of that peer.
 */
import { LRUCache } from 'lru-cache'
import { aggregateStatus } from '../../../mesh/catalog/check.ts'
import type { Freshness } from '../../../mesh/peering/freshness.ts'
import type { Node } from '../../../mesh/catalog/node.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import type { GroupLookup } from '../../../mesh/catalog/prepared-query.ts'
import type { InstanceKind, NamedInstance, NamedNode, NamedQuery } from '../../../wire/dns/remote-names.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import { addressOfName } from '../../state/catalog/member-addresses.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Reading } from '../../state/catalog/tables/topics.ts'
import { VisibleTables, type ReadTables } from '../../state/catalog/tables/visible-tables.ts'
import type { DnsViewer } from './dns-viewer.ts'
import { noNames, type Found, type Names } from './names.ts'
import { placeLabels } from './question.ts'
import { canonicalAddress, type WholeCatalog } from './whole-catalog.ts'

/** The result of executing a prepared query. */
export interface QueryResult extends Omit<NamedQuery, 'instances'> {
  /** Usable instances, in the order in which to try them. */
  nodes: readonly CheckServiceNode[]
  /** The exporting partition, if the instances come from another one. */
  partition?: string | undefined
}

/** The sources from which the names of one admin partition are resolved. */
export interface DnsPartition {
  tables: Tables
  resolver: Resolver
  /** Executes a query of `Names`. `visibleTo` filters instances by what the token stored with the query may read. */
  query: (asked: string | GroupLookup, visibleTo: VisibleTo) => QueryResult | undefined
  /** How old the imported data of a peer's service may be. */
  freshness: (peer: string, service: string) => Freshness
}

export type VisibleTo = (secretId: string) => (nodes: CheckServiceNode[]) => CheckServiceNode[]

/** Returns the names that a viewer's token may read. Without a viewer, nothing is filtered. */
export function namesFor(
  viewer: DnsViewer | undefined,
  options: Pick<DnsPartition, 'tables' | 'query'> & Omit<CatalogNamesOptions, 'tables' | 'query' | 'partition'>,
): CatalogNames {
  const { tables, query, ...rest } = options
  const visibleTo: VisibleTo = secretId => viewer?.filter(secretId) ?? (nodes => nodes)
  const seen = viewer?.isUnrestricted !== false ? tables : new VisibleTables(tables, viewer)
  const { hidesNodeMeta } = viewer ?? options
  return new CatalogNames({
    ...rest,
    hidesNodeMeta,
    tables: seen,
    partition: tables.partitionName,
    query: asked => query(asked, visibleTo),
  })
}

interface CatalogNamesOptions {
  /** The catalog, filtered to what the viewer's token may read. */
  tables: ReadTables
  whole: WholeCatalog
  query: (asked: string | GroupLookup) => QueryResult | undefined
  freshness: (peer: string, service: string) => Freshness
  datacenter: string
  /** The partition that the tables belong to. */
  partition: string
  onlyPassing: boolean
  hidesNodeMeta?: boolean | undefined
  /** Resolves names of other partitions. If absent, such names do not exist. */
  foreign?: Pick<Names, 'of'>
}

/** Usable instances of one service as of the last revision that touched its topics. */
interface Usable {
  value: NamedInstance[]
  topics: readonly string[]
  index: number
  /** The tables' revision at which `index` was last found valid. */
  checkedAtRevision: number
}

const maxCachedServices = 1024

export class CatalogNames implements Names {
  readonly #options: CatalogNamesOptions
  readonly #usable = new LRUCache<string, Usable>({ max: maxCachedServices })

  constructor(options: CatalogNamesOptions) {
    this.#options = options
  }

  instances(kind: InstanceKind, service: string, peer: string): Usable {
    const { tables, onlyPassing } = this.#options
    const key = `${kind}/${peer}/${service}`
    const { revision } = tables
    const known = this.#usable.get(key)
    if (known && (known.checkedAtRevision === revision || tables.indexOf(known.topics) === known.index)) {
      known.checkedAtRevision = revision
      return known
    }
    const { value, topics, index } = readInstances(tables, kind, service, peer)
    const instances = this.#shown(usableOf(value, onlyPassing))
    const usable = { value: instances, topics, index, checkedAtRevision: revision }
    // Only services with instances are cached, so that a flood of unknown names does not evict them.
    if (instances.length > 0) this.#usable.set(key, usable)
    return usable
  }

  query(asked: string | GroupLookup): NamedQuery | undefined {
    const { query, onlyPassing } = this.#options
    const result = query(typeof asked !== 'string' && onlyPassing ? { ...asked, onlyPassing } : asked)
    if (!result) return undefined
    const { nodes, partition, ...rest } = result
    const instances = nodes.map(instance => ({
      instance,
      weight: weightOf(instance),
      isPassing: aggregateStatus(instance.checks) === 'passing',
    }))
    return { ...rest, instances: partition === undefined ? this.#shown(instances) : instances.map(withoutNode) }
  }

  node(node: string, peer: string): Found<NamedNode | undefined> {
    const { tables, hidesNodeMeta } = this.#options
    const { value, topics } = peer === '' ? tables.node(node) : this.#peerNode(node, peer)
    return { value: value && hidesNodeMeta ? { ...value, meta: null } : value, topics }
  }

  virtualAddress(service: string, peer: string): Found<string | undefined> {
    return addressOfName(this.#options.tables, service, peer)
  }

  reverse(address: string): string | undefined {
    const { tables, whole, datacenter, partition } = this.#options
    const place = placeLabels({ datacenter, partition, peer: '' }, partition)
    for (const owner of whole.owners(address)) {
      if ('node' in owner) {
        const node = tables.node(owner.node).value
        if (node && canonicalAddress(node.address) === address) return `${node.node}.node.${place}`
      } else if (tables.instances(owner.service).value.some(each => canonicalAddress(each.service.address) === address)) {
        return `${owner.service}.service.${place}`
      }
    }
    return undefined
  }

  freshness(peer: string, service: string): Freshness {
    return this.#options.freshness(peer, service)
  }

  of(partition: string): Names {
    return this.#options.foreign?.of(partition) ?? noNames
  }

  #peerNode(node: string, peer: string): Found<Node | undefined> {
    const { tables, whole } = this.#options
    const mayRead = [...tables.importedPeers()].includes(peer)
    return { value: mayRead ? whole.peerNode(peer, node) : undefined, topics: undefined }
  }

  #shown(instances: NamedInstance[]): NamedInstance[] {
    if (!this.#options.hidesNodeMeta) return instances
    return instances.map(({ instance: { node, service }, ...rest }) => ({ ...rest, instance: { node: { ...node, meta: null }, service } }))
  }
}

/**
 * Hides the node of an exported instance: an export does not grant access to it, so its name would not resolve. The instance inherits the
 * node's address, and so gets an `addr` name in SRV records.
 */
export function withoutNode({ instance: { node, service }, ...rest }: NamedInstance): NamedInstance {
  const { port, tags } = service
  const address = service.address || node.address
  const inherited = Object.entries((service.address === '' && node.taggedAddresses) || {})
  const taggedAddresses = {
    ...Object.fromEntries(inherited.map(([tag, each]) => [tag, { address: each, port: port ?? 0 }])),
    ...service.taggedAddresses,
  }
  return { ...rest, instance: { node: { node: '', address, meta: null }, service: { address, port, tags, taggedAddresses } } }
}

/** Returns the instances without a critical check, or only the passing ones with `onlyPassing`. */
export function usableOf(all: readonly CheckServiceNode[], onlyPassing: boolean): NamedInstance[] {
  const instances: NamedInstance[] = []
  for (const instance of all) {
    const status = aggregateStatus(instance.checks)
    if (status !== 'passing' && (onlyPassing || status !== 'warning')) continue
    instances.push({ instance, weight: weightOf(instance), isPassing: status === 'passing' })
  }
  return instances
}

export function readInstances(tables: ReadTables, kind: InstanceKind, service: string, peer: string): Reading<CheckServiceNode[]> {
  if (kind === 'ingress') return tables.ingressInstances(service)
  return kind === 'service' ? tables.instances(service, peer) : tables.connectInstances(service, peer)
}

/** Returns the instance's SRV weight. Only the checks of its node and of its own service count. */
function weightOf({ service, checks }: CheckServiceNode): number {
  const counted = checks.filter(check => check.serviceName === service.service || check.serviceName === '')
  return aggregateStatus(counted) === 'warning' ? service.weights.warning : service.weights.passing
}
