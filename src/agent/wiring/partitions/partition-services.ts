/** Creates the services that every admin partition has, the default one included: proxy snapshots, DNS names, leader duties and traffic reports. */
import type { GroupLookup } from '../../../mesh/catalog/prepared-query.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { Closing } from '../../../lib/closing.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { isEarly } from '../../../lib/time/expiry.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import type { ServiceName } from '../../../mesh/explain/why-report.ts'
import { explain } from '../../../mesh/explain/why.ts'
import { requestFacts } from '../../../mesh/routing/forwarded.ts'
import type { AccessControl } from '../../identity/acl/access-control.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { Catalog } from '../../state/catalog/catalog.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { AgentConfig } from '../../config/load.ts'
import { dataPlace } from '../../config/data-place.ts'
import type { VisibleTo } from '../../mesh/dns/server.ts'
import type { ServerParts } from '../../apis/http/parts.ts'
import type { openWriters } from '../data/open-data.ts'
import type { Peerings } from '../../mesh/peering/peerings.ts'
import type { Duty } from '../../nodes/servers/duties.ts'
import { Snapshots } from '../../mesh/snapshots/snapshots.ts'
import type { Store } from '../../state/store/store.ts'
import { leftNodes } from '../../operations/diagnostics/left-sidecars.ts'
import { Traffic, type TrafficOptions } from '../../operations/diagnostics/traffic.ts'
import { RestrictionReview } from '../../mesh/traffic/open-restrictions.ts'
import { PeeringRecords } from '../../mesh/peering/records.ts'
import { RevocationReview } from '../../operations/access/revocation-review.ts'
import { reviewOpenedAccess } from '../../mesh/sharing/route-review.ts'
import { reviewNewQuotas } from '../../mesh/sharing/quota-review.ts'
import type { ConcernedProxies } from '../../../wire/cluster/server-link.ts'
import { opensAccess } from '../../mesh/sharing/opens-access.ts'
import { proxyStreams } from '../../mesh/traffic/confirm-change.ts'
import { ShareExpiry } from '../../mesh/sharing/share-expiry.ts'

interface PartitionServicesOptions {
  /** The agent's own node; empty in the partitions that do not contain it. */
  node: string
  tables: Tables
  leaderStore: Store
  writers: ReturnType<typeof openWriters>
  acl: Pick<AccessControl, 'defaultIntention' | 'defaultIntentionPolicy' | 'isReporting' | 'resolver' | 'logins' | 'tokens'>
  ca: CertificateAuthority
  peerings: Peerings
  clock: Clock
  logger: Logger
}

interface TrafficSources extends Pick<
  TrafficOptions,
  'servers' | 'others' | 'writes' | 'health' | 'backup' | 'hookFailures' | 'dataDir' | 'isUnprotected'
> {
  /** A function, because the roster is created after the traffic reports, which it needs. */
  roster: () => ServerParts['roster']
  nodes: () => ServerParts['nodes']
}

export function partitionServices(config: AgentConfig, options: PartitionServicesOptions, closing: Closing) {
  const { node, tables, leaderStore, writers, acl, ca, peerings, clock, logger } = options
  const { sessions, queries, configEntries, audit, observations, lostProxies, openRestrictions } = writers
  const { datacenter } = config
  const snapshots = new Snapshots({
    tables,
    ca,
    cluster: tables,
    node,
    datacenter,
    defaultAction: () => acl.defaultIntention(),
    reportsDefaultCalls: () => acl.isReporting(),
    reserveAddress: (name, derived) =>
      void writers.catalog
        .reserveAddress(name, derived)
        .catch((error: unknown) => logger.warn({ ...name, error: messageOf(error) }, 'failed to store the virtual address of a service')),
    isTemporary: dataPlace(config) === undefined,
    clock,
    logger,
  })
  const names = {
    tables,
    resolver: acl.resolver,
    freshness: (peer: string, service: string) => peerings.freshness(peer, service),
    query: (asked: string | GroupLookup, visibleTo: VisibleTo) => queries.answer(asked, visibleTo, peer => peerings.isSilent(peer)),
  }
  configEntries.opensAccess = (versions, changed) =>
    opensAccess(versions, changed, { tables, datacenter, defaultAction: acl.defaultIntention().value })
  const review = new RestrictionReview({ records: openRestrictions, clock, logger })
  const revocationReview = new RevocationReview({ tables, records: new PeeringRecords(leaderStore, tables), datacenter, clock, logger })
  const catalogDuties: Duty[] = [
    { start: () => new Catalog({ store: leaderStore, tables, datacenter }).collectImported(), stop: () => {} },
    { start: () => sessions.start(), stop: () => sessions.close() },
    new ShareExpiry({ tables, configEntries, audit, clock, logger }),
    review,
    revocationReview,
  ]
  const peeringDuties: Duty[] =
    config.peering.enabled && config.connect.enabled ? [{ start: term => peerings.start(term), stop: () => peerings.halt() }] : []
  /** A separate step, because the default partition opens its links to the other servers only after its duties have started. */
  const openTraffic = ({ roster, nodes, ...sources }: TrafficSources): Traffic => {
    const left = () => leftNodes(roster().list(), lostProxies, ca.leafTtlMs, clock.nowMs())
    const earlyTokens = async () => ({
      acl: acl.tokens.expiredEarly(),
      join: (await nodes().joinTokens.list()).filter(
        each => each.hasExpired && isEarly(each.expiresAt, clock.nowMs()) && each.used < each.uses,
      ),
    })
    const explainShare = (source: ServiceName, service: string) => {
      const question = snapshots.asRegistered({ source, destination: { service, peer: '' }, request: requestFacts('GET', '/', []) })
      return explain(question, snapshots.why(question, peerings))
    }
    const forRules = { earlyTokens, explain: explainShare, isUp: isHostOfUp(config.nodeMeta), isTemporary: dataPlace(config) === undefined }
    const traffic = new Traffic({
      ...sources,
      ...forRules,
      tables,
      peerings,
      left,
      ca,
      observations,
      appliedFiles: writers.appliedFiles,
      openRestrictions,
      logins: acl.logins,
      defaultAction: () => acl.defaultIntentionPolicy,
      datacenter,
      clock,
    })
    closing.keep(traffic.reports)
    const parts = { tables, traffic, openRestrictions, servers: sources.servers, ...(sources.others && { others: sources.others }) }
    review.parts = parts
    revocationReview.parts = parts
    const streams = async (concerned: ConcernedProxies) => (await proxyStreams(parts, concerned)).streams
    configEntries.reviewAccess = async (written, deleted) => {
      await reviewOpenedAccess(written, { tables, datacenter, isTemporary: dataPlace(config) === undefined }, streams, deleted)
      await reviewNewQuotas(written, { tables, datacenter, defaultAction: acl.defaultIntention().value }, streams, deleted)
    }
    return traffic
  }
  return { snapshots, names, catalogDuties, peeringDuties, openTraffic }
}
