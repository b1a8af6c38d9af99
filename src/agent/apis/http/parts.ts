/** The parts of an agent that the HTTP server uses. server-agent.ts and client-agent.ts create and close them. */
import type { Unenforced } from '../../../mesh/config/entry-problems.ts'
import type { HostPort } from '../../../lib/net/address.ts'
import type { ServerNames } from '../../../wire/cluster/join-token.ts'
import type { LogTap } from '../../../lib/log.ts'
import type { Registry } from '../../../lib/metrics.ts'
import type { AccessControl } from '../../identity/acl/access-control.ts'
import type { AgentAccess } from '../../identity/acl/agent-access.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import type { ManagedServices } from '../../operations/apps/managed-services.ts'
import type { ServeApi } from '../../operations/apply/own-api.ts'
import type { AuditLog } from '../../state/audit/audit-log.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import type { Backup } from '../../state/backup/backup.ts'
import type { Catalog } from '../../state/catalog/catalog.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { KvStore } from '../../state/kv/kv.ts'
import type { LocalAgent } from '../../nodes/local/local-agent.ts'
import type { LostProxies } from '../../nodes/agentless/lost-proxies.ts'
import type { Observations } from '../../operations/observed/observations.ts'
import type { ProxyNodes } from '../../nodes/agentless/proxy-nodes.ts'
import type { Queries } from '../../state/catalog/queries.ts'
import type { Sessions } from '../../state/kv/sessions.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Transactions } from '../../state/kv/transactions.ts'
import type { NodeAccess } from '../../mesh/members/node-access.ts'
import type { Roster } from '../../mesh/members/roster.ts'
import type { Peerings } from '../../mesh/peering/peerings.ts'
import type { Autopilot } from '../../nodes/servers/autopilot.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import type { AppliedFiles } from '../../state/catalog/applied-files.ts'
import type { Snapshots } from '../../mesh/snapshots/snapshots.ts'
import type { HookFailure } from '../../../wire/cluster/notified-problems.ts'
import type { Traffic } from '../../operations/diagnostics/traffic.ts'
import type { OtherServers } from './other-servers.ts'
import type { Coordinates } from './endpoints/catalog/coordinate.ts'
import type { UserEvents } from './endpoints/kv/event.ts'
import type { PartitionAccess } from '../../identity/acl/partition-access.ts'
import type { PartitionRecords } from '../../state/catalog/partition-records.ts'
import type { Holders } from '../../nodes/agentless/holders.ts'
import type { OpenRestrictions } from '../../state/catalog/open-restrictions.ts'
import type { Drains } from '../../state/catalog/drains.ts'
import type { PortOwners } from '../../state/catalog/port-owners.ts'

/** Facts about this agent that the API returns. */
export interface AgentFacts {
  datacenter: string
  /** The DNS domain, without its final dot. */
  domain: string
  partition: string
  nodeName: string
  nodeId: string
  /** The version of isthmus. Clients get `consulVersion`, the Consul version that the API is compatible with. */
  version: string
  nodeMeta: Record<string, string>
  advertiseAddr: string
  /** The address at which other hosts reach the HTTPS API, if it is enabled; a loopback address if they cannot reach it. */
  httpsAddress?: string | undefined
  httpsNames?: ServerNames | undefined
  /** Ports in use; undefined if that server is disabled. */
  ports: { http?: number; dns?: number; grpc?: number; grpcTls?: number }
  /** The configured TCP addresses of all its servers. */
  listeners: HostPort[]
  /** False on a client agent. */
  isServer: boolean
  connectEnabled: boolean
  peeringEnabled: boolean
  /** RFC 3339 time at which this agent started. */
  startedAt: string
  /** Started with --dev: all JSON responses are indented. */
  dev: boolean
  /** The keys of the configuration that restrict access in Consul, and have no effect here. */
  unenforcedKeys: Unenforced[]
}

/** Actions on the whole agent that clients can request. */
export interface Lifecycle {
  /**
   * Reads the configuration again, and resolves once its services and checks are registered. `refused` maps each registration that the
   * catalog rejected, such as `service "web"`, to the reason. `notes` lists changes that a reload does not apply.
   */
  reload(): Promise<{ refused: Readonly<Record<string, string>>; notes: readonly string[] }>
  /** Shuts the agent down gracefully, after the response is sent. */
  leave(options?: { mayReturn: boolean }): void
}

/** The parts that servers, client agents and admin partitions all have. */
export interface CommonParts {
  config: AgentFacts
  tables: Tables
  proxyNodes: ProxyNodes
  coordinates: Coordinates
  /** Resolves a token's secret to what it may do. */
  resolver: Resolver
  acl: Omit<AgentAccess, 'setAgentToken'>
  /** The agent's default token, used for requests without one; empty if it has none. */
  defaultToken: () => string
  /** Absent in a non-default partition, because a server's own node is in the default one. */
  localAgent?: LocalAgent
  /** Only on servers. */
  servers?: Servers
  /** Only on servers. */
  partitions?: PartitionList
  /** Set if there may be other servers. */
  others?: OtherServers
}

/** The parts that every agent has for its own host. A client agent has no others, and relays the requests that need them. */
export interface LocalParts extends CommonParts {
  acl: AgentAccess
  localAgent: LocalAgent
  managed: ManagedServices
  notifier: { readonly failures: HookFailure[]; test(): Promise<HookFailure[]> }
  metrics: Registry
  logs: LogTap
  lifecycle: Lifecycle
  /** The token of the agent's DNS server; empty if it has none. */
  dnsToken: () => string
  /** True if this agent's DNS may find services without a token, provided that the cluster allows it. */
  usesLoopbackDns: boolean
  /** The `Config` of proxy-defaults, which everybody may read. Never fails: without a server, it is what was last known. */
  centralConfig(token: string): Promise<Readonly<Record<string, unknown>> | undefined>
  /** Serves the API on a connection in memory. It is set once the HTTP server runs. */
  serveApi?: ServeApi
  /** Only on a client agent: sends a PUT to a server, and returns its JSON. */
  askServer?: (path: string, token: string, body: object) => Promise<unknown>
  /** Why the store of a client agent cannot write. Servers report theirs in the traffic summary. */
  storeProblem?: () => string | undefined
}

/** The parts that a server has for each admin partition. */
export interface PartitionParts extends CommonParts {
  acl: PartitionAccess
  partitions: PartitionList
  catalog: Catalog
  lostProxies: LostProxies
  holders: Holders
  observations: Observations
  appliedFiles: AppliedFiles
  portOwners: PortOwners
  drains: Drains
  openRestrictions: OpenRestrictions
  configEntries: ConfigEntries
  kv: KvStore
  sessions: Sessions
  transactions: Transactions
  queries: Queries
  audit: AuditLog
  events: UserEvents
  ca: CertificateAuthority
  peerings: Peerings
  snapshots: Snapshots
  traffic: Traffic
  /** Join tokens, and the port for agents of other hosts. */
  nodes: NodeAccess
  roster: Roster
  servers: Servers
}

/** The parts of a server, which is also the default partition. */
export interface ServerParts extends LocalParts, PartitionParts {
  acl: AccessControl
  localAgent: LocalAgent
  partitions: PartitionList
  servers: Servers
  backup: Backup
  autopilot: Autopilot
}

export function isServer(parts: LocalParts): parts is ServerParts {
  return parts.config.isServer
}

export interface PartitionList {
  readonly records: PartitionRecords
  /** True if only the default partition exists. */
  readonly isEmpty: boolean
  /** Returns the parts of a partition, not filtered by ACLs. Undefined if the partition does not exist. */
  get(name: string): PartitionParts | undefined
  /** Returns all partitions except the default one. */
  all(): Iterable<{ parts: PartitionParts }>
}

/** The Consul version that the API is compatible with; clients adapt to it. */
export const consulVersion = '1.16.4'
