/**
 * Resolves DNS names in other admin partitions for one token. The token sees what it may read in that partition, and the services that are
 * exported to the agent's partition. A partition that does not exist looks like one in which the token may read nothing.
 */
import { LRUCache } from 'lru-cache'
import { MeshError } from '../../../lib/errors.ts'
import { allowsImported } from '../../../mesh/acl/authorizer.ts'
import { unknownFreshness } from '../../../mesh/peering/freshness.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { InstanceKind, NamedInstance } from '../../../wire/dns/remote-names.ts'
import { changedResolver, unrestricted, type Resolver } from '../../identity/acl/resolver.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { foreignTopic, partitionsTopic } from '../../state/catalog/tables/topics.ts'
import { namesFor, readInstances, usableOf, withoutNode, type CatalogNames, type DnsPartition } from './catalog-names.ts'
import { DnsViewer } from './dns-viewer.ts'
import { noNames, type Found, type Names } from './names.ts'
import { WholeCatalog } from './whole-catalog.ts'

/** `tables` and `resolver` belong to the agent's own partition. */
export interface ForeignNamesOptions extends Pick<DnsPartition, 'tables' | 'resolver'> {
  partitionOf?: ((name: string) => DnsPartition | undefined) | undefined
  token: () => string
  datacenter: string
  onlyPassing: boolean
  monotonicMs: () => number
}

/** A partition as the token may see it. */
interface View {
  partition: DnsPartition
  viewer: DnsViewer
  names: CatalogNames
}

const maxViews = 64
const nothing: Found<never[]> = { value: [], topics: [] }

export class ForeignNames {
  readonly #options: ForeignNamesOptions
  readonly #views = new LRUCache<string, View>({ max: maxViews })

  constructor(options: ForeignNamesOptions) {
    this.#options = options
  }

  /**
   * Returns the names of a partition. Use the result for one query only, because permissions may change. Its topics refer to the tables of
   * the agent's partition.
   */
  of(partition: string): Names {
    const view = this.#viewOf(partition)
    const there = view?.names ?? noNames
    return {
      // Virtual addresses are not resolved: all partitions assign the same addresses, so an address from another partition would lead to
      // the wrong service.
      ...noNames,
      instances: (kind, service, peer) => {
        const imported = peer === '' && kind !== 'ingress' ? this.#imported(partition, kind, service) : nothing
        // In the ACL mode `report`, skip the lookup with the token's own permissions, which would record a denial for a service that is
        // exported.
        const isAnswered = imported.value.length > 0 && view?.viewer.overlooks
        const own = isAnswered ? nothing : there.instances(kind, service, peer)
        const { value, topics } = this.#found(partition, view, own)
        const best = imported.value.length > value.length ? imported.value : value
        return { value: best, topics: topics && imported.topics && [...topics, ...imported.topics] }
      },
      node: (node, peer) => this.#found(partition, view, there.node(node, peer)),
      query: asked => {
        const found = there.query(asked)
        return found && found.instances.length > 0 ? found : undefined
      },
      freshness: (peer, service) =>
        there.instances('service', service, peer).value.length > 0 ? there.freshness(peer, service) : unknownFreshness,
    }
  }

  /** The instances of a service if it is exported to the agent's partition, and the token may read imported services. */
  #imported(partition: string, kind: InstanceKind, service: string): Found<NamedInstance[]> {
    const { tables, resolver, token, onlyPassing } = this.#options
    const foreign = tables.foreign(partition)
    const exported = foreign.exports(service)
    const resolved = resolver.mode === 'enforce' ? resolver.resolve(token()) : unrestricted
    const topics = [...exported.topics, ...topicsOfToken(resolver, token())]
    const mayRead =
      !(resolved instanceof MeshError) && allowsImported(resolved.authorizer, 'service') && allowsImported(resolved.authorizer, 'node')
    if (!exported.value || !mayRead) return { value: [], topics }
    const found = foreign.read(there => readInstances(there, kind, service, ''))
    return { value: usableOf(found.value, onlyPassing).map(withoutNode), topics: [...topics, ...found.topics] }
  }

  /** Adds the topics that the answer also depends on: the existence of the partition, and the token's permissions there. */
  #found<T>(partition: string, view: View | undefined, { value, topics }: Found<T>): Found<T> {
    if (!topics) return { value, topics }
    const ofToken = view ? topicsOfToken(view.partition.resolver, this.#options.token()) : []
    const there = [...topics, ...ofToken].map(topic => foreignTopic(partition, topic))
    return { value, topics: [...there, foreignTopic(defaultPartition, partitionsTopic)] }
  }

  #viewOf(name: string): View | undefined {
    const { partitionOf, token, datacenter, onlyPassing, monotonicMs } = this.#options
    const partition = partitionOf?.(name)
    if (!partition) return void this.#views.delete(name)
    const known = this.#views.get(name)
    if (known?.partition.tables === partition.tables && known.viewer.isCurrent(token())) return known
    const viewer = new DnsViewer(withoutDenials(partition.resolver), token())
    // The token stored with a prepared query grants access only within its own partition, so the agent's token must also allow the result.
    const query: DnsPartition['query'] = asked =>
      partition.query(asked, secretId => nodes => viewer.filter('')(viewer.filter(secretId)(nodes)))
    const { tables, freshness } = partition
    const names = namesFor(viewer, { tables, freshness, query, whole: wholeOf(tables, monotonicMs), datacenter, onlyPassing })
    const view = { partition, viewer, names }
    this.#views.set(name, view)
    return view
  }
}

/**
 * Returns the topics that a token's permissions depend on. An unknown token may still be created, in this partition or in the default one.
 */
export function topicsOfToken(resolver: Resolver, secretId: string): readonly string[] {
  const resolved = resolver.resolve(secretId)
  return resolved instanceof MeshError ? anyToken : resolved.topics
}

const anyToken = [...unrestricted.topics, 'acl-token', foreignTopic(defaultPartition, 'acl-token')]

/**
 * Returns a resolver that does not record enforced denials, because a partition's ACL report would reveal the tokens of other partitions.
 * In the ACL mode `report`, denials are still recorded, since those lookups would fail once ACLs are enforced.
 */
function withoutDenials(resolver: Resolver): Resolver {
  return changedResolver(resolver, {
    noteDenied(asking, permissions, isDenied) {
      if (!isDenied) resolver.noteDenied(asking, permissions, isDenied)
    },
  })
}

const wholeCatalogs = new WeakMap<Tables, WholeCatalog>()

function wholeOf(tables: Tables, monotonicMs: () => number): WholeCatalog {
  const whole = wholeCatalogs.get(tables) ?? new WholeCatalog(tables, monotonicMs)
  wholeCatalogs.set(tables, whole)
  return whole
}
