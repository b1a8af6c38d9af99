/** The DNS server of a server: answers from the catalog. DNS queries carry no token, so they see what the agent's default token may read. */
import { systemClock, type Clock } from '../../lib/clock.ts'
import type { Freshness } from '../../mesh/freshness.ts'
import type { Logger } from '../../lib/log.ts'
import type { Registry } from '../../lib/metrics.ts'
import type { CheckServiceNode } from '../../mesh/service.ts'
import type { Resolver } from '../acl/resolver.ts'
import type { Tables } from '../catalog/tables.ts'
import { VisibleTables } from '../catalog/visible-tables.ts'
import { CatalogNames, type QueryResult } from './catalog-names.ts'
import { DnsViewer } from './dns-viewer.ts'
import { startDnsListener, type DnsServer, type DnsSettings } from './listener.ts'
import { RefusedNames, problemOfToken } from './refused-names.ts'
import { createResponder } from './responder.ts'
import { WholeCatalog } from './whole-catalog.ts'

export type { DnsServer } from './listener.ts'

export interface DnsServerOptions {
  address: string
  /** 0 takes any port that is free for both UDP and TCP. */
  port: number
  tables: Tables
  resolver: Resolver
  /** The current default token; empty if the agent has none. */
  defaultToken: () => string
  /** Executes a prepared query by name or id. `visibleTo` filters instances by what the token stored with the query may read. */
  query: (nameOrId: string, visibleTo: VisibleTo) => QueryResult | undefined
  config: DnsSettings
  datacenter: string
  /** How old the imported data of a peer's service may be. */
  freshness: (peer: string, service: string) => Freshness
  /** Any partition, for names with `.ap`; undefined if it does not exist. Its resolver judges any token for that partition. */
  partitionOf?: ((name: string) => DnsPartition | undefined) | undefined
  logger: Logger
  metrics: Registry
  clock?: Clock
  random?: () => number
}

export type DnsPartition = Pick<DnsServerOptions, 'tables' | 'resolver' | 'query' | 'freshness'>

export type VisibleTo = (secretId: string) => (nodes: CheckServiceNode[]) => CheckServiceNode[]

/** What the catalog says to one viewer; without a viewer, everything. */
export function namesFor(
  viewer: DnsViewer | undefined,
  options: Pick<DnsServerOptions, 'tables' | 'query' | 'datacenter' | 'freshness'> & { whole: WholeCatalog; onlyPassing: boolean },
): CatalogNames {
  const { tables, query, ...rest } = options
  const visibleTo: VisibleTo = secretId => viewer?.filter(secretId) ?? (nodes => nodes)
  const seen = viewer?.isUnrestricted !== false ? tables : new VisibleTables(tables, viewer)
  return new CatalogNames({ ...rest, tables: seen, query: nameOrId => query(nameOrId, visibleTo) })
}

export function startDnsServer(options: DnsServerOptions): Promise<DnsServer> {
  const { tables, resolver, defaultToken, query, datacenter, freshness, clock = systemClock } = options
  const whole = new WholeCatalog(tables, () => clock.monotonicMs())
  return startDnsListener({
    ...options,
    responders(config, recursors) {
      const create = (viewer: DnsViewer) => {
        const { onlyPassing } = config.dnsConfig
        const seen = namesFor(viewer, { tables, whole, query, datacenter, freshness, onlyPassing })
        const problem = problemOfToken(resolver, defaultToken())
        const names = problem ? new RefusedNames(seen, resolver, problem) : seen
        return createResponder({ ...options, config, recursors, names, versions: tables })
      }
      let viewer = new DnsViewer(resolver, defaultToken())
      let responder = create(viewer)
      // Another token gets a new responder, so that the cache never shows what it may not read.
      return () => {
        if (viewer.isCurrent(defaultToken())) return responder
        viewer = new DnsViewer(resolver, defaultToken())
        return (responder = create(viewer))
      }
    },
  })
}
