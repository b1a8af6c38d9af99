/** Wires a non-default admin partition: the same components as the agent has, over the partition's own tables and its view of the store. */
import type { Clock } from '../../../lib/clock.ts'
import type { Closing } from '../../../lib/closing.ts'
import type { Logger } from '../../../lib/log.ts'
import type { AclTables } from '../../identity/acl/acl-tables.ts'
import { grantsLoopbackDns } from '../../config/loopback-dns.ts'
import { PartitionAccess } from '../../identity/acl/partition-access.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { AgentConfig } from '../../config/load.ts'
import type { DnsPartition } from '../../mesh/dns/server.ts'
import { Coordinates } from '../../apis/http/endpoints/catalog/coordinate.ts'
import { UserEvents } from '../../apis/http/endpoints/kv/event.ts'
import type { OtherServers } from '../../apis/http/other-servers.ts'
import type { PartitionParts, ServerParts } from '../../apis/http/parts.ts'
import type { MemberTable } from '../../mesh/members/members.ts'
import { openWriters, type WriterOptions } from '../data/open-data.ts'
import type { Peerings } from '../../mesh/peering/peerings.ts'
import type { NodeService } from '../cluster/serve-nodes.ts'
import type { Duty } from '../../nodes/servers/duties.ts'
import { PartitionStore } from '../../state/store/partition-store.ts'
import type { Store } from '../../state/store/store.ts'
import type { Term } from '../../state/store/leader-election.ts'
import type { Traffic, TrafficOptions } from '../../operations/diagnostics/traffic.ts'
import { partitionServices } from './partition-services.ts'

export interface WiredPartition {
  parts: PartitionParts
  names: DnsPartition
  /** The partition's leader duties. Start them with a term from `termOf`, whose store is limited to the partition. */
  duties: readonly Duty[]
  termOf(term: Term): Term
  logger: Logger
}

/** The components that all partitions share. */
export interface ClusterParts extends Pick<WriterOptions, 'shared' | 'hasOlderServers'>, Pick<TrafficOptions, 'writes' | 'health'> {
  config: AgentConfig
  parts: ServerParts
  store: Store
  leaderStore: Store
  recordsOf: (tables: Tables) => { records: AclTables; members: MemberTable }
  ofPartition: NodeService['ofPartition']
  clock: Clock
  logger: Logger
}

export function wirePartition(cluster: ClusterParts, tables: Tables, closing: Closing): WiredPartition {
  const { config, shared, hasOlderServers, writes, health, clock } = cluster
  const { ca, servers, partitions, defaultToken, acl: ofCluster } = cluster.parts
  const { datacenter, defaultIntentionPolicy } = config
  const partition = tables.partitionName
  const logger = cluster.logger.child({ partition })
  const within = (engine: Store) => new PartitionStore(engine, partition, () => tables.existsSince)
  const [store, leaderStore] = [within(cluster.store), within(cluster.leaderStore)]
  const { records, members } = cluster.recordsOf(tables)
  const writers = openWriters(config, { store, leaderStore, tables, shared, hasOlderServers, clock, logger }, closing)
  const { catalog } = writers

  const forAcl = { store, leaderStore, tables, records, isLeading: () => servers.isLeading, hasOtherServers: !servers.isAlone }
  const settings = { settings: ofCluster.settings, defaultIntentionPolicy, grantsLoopbackDns: grantsLoopbackDns(config) }
  const acl = new PartitionAccess({ ...forAcl, ...settings, datacenter, node: config.nodeName, clock, logger }, ofCluster.agentTokens)
  void closing.keep(acl.tokens).start()
  closing.keep(acl.logins)
  const peerings: Peerings = cluster.parts.peerings.ofPartition({ store: servers.isAlone ? leaderStore : store, tables, logger })
  closing.keep(peerings)
  // The node name is empty, because this agent's own node is in the default partition.
  const facts = { ...cluster.parts.config, partition, nodeName: '' }
  const services = partitionServices(config, { node: '', tables, leaderStore, writers, acl, ca, peerings, clock, logger }, closing)
  const { snapshots, names } = services
  const others = cluster.parts.others && askingFor(partition, cluster.parts.others)
  const traffic: Traffic = services.openTraffic({ servers, others, writes, health, roster: () => roster, nodes: () => nodes })
  const { nodes, roster } = cluster.ofPartition({ ...names, store, members, catalog, acl, traffic, snapshots, logger }, closing)

  const memory = { events: new UserEvents(), coordinates: new Coordinates() }
  const mesh = { ca, peerings, snapshots, traffic }
  const access = { acl, resolver: acl.resolver, defaultToken }
  return {
    parts: { config: facts, tables, ...writers, ...memory, ...mesh, ...access, nodes, roster, servers, others, partitions },
    names,
    duties: [...services.peeringDuties, ...services.catalogDuties],
    termOf: term => ({
      get holds() {
        return term.holds
      },
      number: term.number,
      store: within(term.store),
    }),
    logger,
  }
}

/** Wraps `others`, so that each call to another server is about this partition. */
function askingFor(partition: string, others: OtherServers): OtherServers {
  return {
    answerOfLeader: passed => others.answerOfLeader(passed),
    leaderProblem: () => others.leaderProblem(),
    ask: (path, answer, body) => others.ask(path, answer, { ...body, partition }),
  }
}
