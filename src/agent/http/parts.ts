/** The parts of an agent that the HTTP server uses. server-agent.ts and client-agent.ts create and close them. */
import type { HostPort } from '../../lib/net/address.ts'
import type { ServerNames } from '../../wire/join-token.ts'
import type { LogTap } from '../../lib/log.ts'
import type { Registry } from '../../lib/metrics.ts'
import type { AccessControl } from '../acl/access-control.ts'
import type { AgentAccess } from '../acl/agent-access.ts'
import type { Resolver } from '../acl/resolver.ts'
import type { ManagedServices } from '../apps/managed-services.ts'
import type { ServeApi } from '../apply/own-api.ts'
import type { AuditLog } from '../audit/audit-log.ts'
import type { CertificateAuthority } from '../ca/authority.ts'
import type { Backup } from '../backup/backup.ts'
import type { Catalog } from '../catalog/catalog.ts'
import type { ConfigEntries } from '../catalog/entries/config-entries.ts'
import type { KvStore } from '../kv/kv.ts'
import type { LocalAgent } from '../local/local-agent.ts'
import type { LostProxies } from '../agentless/lost-proxies.ts'
import type { Observations } from '../observed/observations.ts'
import type { ProxyNodes } from '../agentless/proxy-nodes.ts'
import type { Queries } from '../catalog/queries.ts'
import type { Sessions } from '../kv/sessions.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import type { Transactions } from '../kv/transactions.ts'
import type { NodeAccess } from '../members/node-access.ts'
import type { Roster } from '../members/roster.ts'
import type { Peerings } from '../peering/peerings.ts'
import type { Autopilot } from '../servers/autopilot.ts'
import type { Servers } from '../servers/servers.ts'
import type { AppliedFiles } from '../catalog/applied-files.ts'
import type { Snapshots } from '../snapshots/snapshots.ts'
import type { HookFailure } from '../../wire/notified-problems.ts'
import type { Traffic } from '../diagnostics/traffic.ts'
import type { OtherServers } from './other-servers.ts'
import type { Coordinates } from './endpoints/catalog/coordinate.ts'
import type { UserEvents } from './endpoints/kv/event.ts'
import type { PartitionAccess } from '../acl/partition-access.ts'
import type { PartitionRecords } from '../catalog/partition-records.ts'
import type { Holders } from '../agentless/holders.ts'
import type { OpenRestrictions } from '../catalog/open-restrictions.ts'
import type { PortOwners } from '../catalog/port-owners.ts'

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
