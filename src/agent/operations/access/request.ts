/** The input that an operation needs besides its arguments: who asks, and the components of the partition. An HTTP request satisfies it. */
import type { Caller } from '../../identity/acl/caller.ts'
import type { PartitionAccess } from '../../identity/acl/partition-access.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import type { Roster } from '../../mesh/members/roster.ts'
import type { Peerings } from '../../mesh/peering/peerings.ts'
import type { RestrictingParts } from '../../mesh/traffic/open-restrictions.ts'
import type { Holders } from '../../nodes/agentless/holders.ts'
import type { LostProxies } from '../../nodes/agentless/lost-proxies.ts'
import type { AuditLog } from '../../state/audit/audit-log.ts'
import type { AppliedFiles } from '../../state/catalog/applied-files.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { PortOwners } from '../../state/catalog/port-owners.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { ReadTables } from '../../state/catalog/tables/visible-tables.ts'
import type { Traffic } from '../diagnostics/traffic.ts'

/** The components of one admin partition that operations change or report on. */
export interface AccessParts extends RestrictingParts {
  config: { datacenter: string; nodeMeta: Record<string, string> }
  acl: PartitionAccess
  ca: CertificateAuthority
  peerings: Peerings
  roster: Roster
  traffic: Traffic
  holders: Holders
  lostProxies: LostProxies
  configEntries: ConfigEntries
  portOwners: PortOwners
  appliedFiles: AppliedFiles
  audit: AuditLog
  partitions: {
    /** Returns undefined if the partition does not exist. */
    get(name: string): AccessParts | undefined
    /** Returns all partitions except the default one. */
    all(): Iterable<{ parts: AccessParts }>
  }
}

export interface AccessRequest {
  /** The components of the request's partition. `agent.tables` contains only what the caller may read. */
  readonly agent: Omit<AccessParts, 'tables'> & { readonly tables: ReadTables }
  /** All data, whatever the caller may read. Use it for decisions, never in a result. */
  readonly unfiltered: Tables
  readonly caller: Caller
  readonly partition: string
  /** Aborted when the client is gone. */
  readonly signal: AbortSignal
}
