/**
 * The DNS server of a server agent, which answers from the catalog. DNS queries carry no token, so they see what the agent's DNS token may
 * read.
 */
import { systemClock, type Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Registry } from '../../../lib/metrics.ts'
import { namesFor, type DnsPartition } from './catalog-names.ts'
import { DnsViewer } from './dns-viewer.ts'
import { ForeignNames } from './foreign-names.ts'
import { startDnsListener, type DnsServer, type DnsSettings } from './listener.ts'
import { RefusedNames, problemOfToken } from './refused-names.ts'
import { createResponder } from './responder.ts'
import { WholeCatalog } from './whole-catalog.ts'

export type { DnsPartition, VisibleTo } from './catalog-names.ts'
export type { DnsServer } from './listener.ts'

/** The inherited `DnsPartition` fields describe the default partition. */
export interface DnsServerOptions extends DnsPartition {
  address: string
  /** Port 0 picks any port that is free for both UDP and TCP. */
  port: number
  /** The current DNS token, or else the default token; empty if the agent has none. */
  defaultToken: () => string
  config: DnsSettings
  datacenter: string
  /** Finds a partition for names with `.ap`; undefined if it does not exist. Its resolver authorizes any token for that partition. */
  partitionOf?: ((name: string) => DnsPartition | undefined) | undefined
  logger: Logger
  metrics: Registry
  clock?: Clock
  random?: () => number
}

export function startDnsServer(options: DnsServerOptions): Promise<DnsServer> {
  const { tables, resolver, defaultToken, query, datacenter, freshness, clock = systemClock } = options
  const monotonicMs = () => clock.monotonicMs()
  const whole = new WholeCatalog(tables, monotonicMs)
  return startDnsListener({
    ...options,
    responders(config, recursors) {
      const create = (viewer: DnsViewer) => {
        const { onlyPassing } = config.dnsConfig
        const foreign = new ForeignNames({ ...options, token: defaultToken, onlyPassing, monotonicMs })
        const seen = namesFor(viewer, { tables, whole, query, datacenter, freshness, onlyPassing, foreign })
        const problem = problemOfToken(resolver, defaultToken())
        const names = problem ? new RefusedNames(seen, resolver, problem) : seen
        return createResponder({ ...options, config, recursors, names, versions: tables })
      }
      let viewer = new DnsViewer(resolver, defaultToken())
      let responder = create(viewer)
      // A changed token gets a new responder, so that cached replies never show what the token may not read.
      return () => {
        if (viewer.isCurrent(defaultToken())) return responder
        viewer = new DnsViewer(resolver, defaultToken())
        return (responder = create(viewer))
      }
    },
  })
}
