/**
 * The fields of config entries that a server of an earlier data format would misread or ignore. An entry that uses one is refused while such a server
 * runs. Add a row for each new field that restricts access or changes the meaning of other fields.
 */
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import type { PermissionHeader } from '../../../../mesh/config/entry-members.ts'
import type { IntentionSource } from '../../../../mesh/config/intention-entry.ts'
import { timeoutsOf } from '../../../../mesh/validation/timeout-notes.ts'
import { groupsNamedBy } from '../../../../mesh/sharing/group-expansion.ts'
import { groupsFormat, importsFormat, namesFormat, newerMembersFormat, revocationsFormat } from '../open-store.ts'
import { hostSource, registersHostSource, sourceAddressMeta } from '../../../../mesh/catalog/source-address.ts'
import type { NodeService } from '../../../../mesh/catalog/service.ts'
import { MeshError } from '../../../../lib/errors.ts'
import { isInAuditMode } from '../../../../mesh/authorization/intention-sources.ts'
import { isRevocation } from '../../../../mesh/sharing/share-state.ts'
import { formPostPrefix } from '../../../../mesh/match/web-access.ts'

interface NewerField {
  /** The name of the field or kind in the error message. */
  field: string
  /** The first data format whose servers understand the field. */
  sinceFormat: number
  /** Completes "the servers would ..." in the error message. Default: `misread`. */
  risk?: 'misread' | 'not enforce'
  isUsedBy(entry: ConfigEntry): boolean
}

const newerFields: readonly NewerField[] = [
  {
    field: 'sameness groups',
    sinceFormat: groupsFormat,
    isUsedBy: entry => entry.kind === 'sameness-group' || groupsNamedBy(entry).length > 0,
  },
  {
    field: 'PrioritizeByLocality',
    sinceFormat: groupsFormat,
    isUsedBy: entry => (entry.kind === 'service-resolver' || entry.kind === 'proxy-defaults') && entry.prioritizeByLocality !== undefined,
  },
  {
    field: 'the Policy of a failover',
    sinceFormat: groupsFormat,
    isUsedBy: entry => entry.kind === 'service-resolver' && Object.values(entry.failover ?? {}).some(each => each.policy?.mode),
  },
  {
    field: 'the paths of form posts',
    sinceFormat: groupsFormat,
    isUsedBy: entry =>
      entry.kind === 'imported-services' &&
      [...entry.services, ...(entry.allPeers ?? [])].some(each => each.allowedOrigins?.some(origin => origin.startsWith(formPostPrefix))),
  },
  {
    field: 'AllPeers and Exceptions',
    sinceFormat: namesFormat,
    isUsedBy: entry => entry.kind === 'imported-services' && [entry.allPeers, entry.exceptions].some(each => each?.length),
  },
  {
    field: 'AllowedOrigins',
    sinceFormat: namesFormat,
    isUsedBy: entry => entry.kind === 'imported-services' && entry.services.some(each => each.allowedOrigins?.length),
  },
  {
    field: 'the source address "host"',
    sinceFormat: revocationsFormat,
    isUsedBy: entry => entry.kind === 'service-defaults' && entry.meta?.[sourceAddressMeta] === hostSource,
  },
  { field: 'imported-services', sinceFormat: importsFormat, risk: 'not enforce', isUsedBy: entry => entry.kind === 'imported-services' },
  {
    field: 'a revocation unless you remove isthmus-audit from the Meta of its entry',
    sinceFormat: revocationsFormat,
    risk: 'not enforce',
    isUsedBy: entry => entry.kind === 'service-intentions' && isInAuditMode(entry) && entry.sources.some(isRevocation),
  },
  { field: 'Guests', sinceFormat: importsFormat, isUsedBy: entry => entry.kind === 'mesh' && entry.guests !== undefined },
  { field: 'Contains', sinceFormat: newerMembersFormat, isUsedBy: entry => headerMatchesOf(entry).some(each => each.contains) },
  { field: 'IgnoreCase', sinceFormat: newerMembersFormat, isUsedBy: entry => headerMatchesOf(entry).some(each => each.ignoreCase) },
  { field: 'ExpiresAt', sinceFormat: newerMembersFormat, isUsedBy: entry => sourcesOf(entry).some(each => each.expiresAt !== undefined) },
  {
    field: 'RequestsPerSecond',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => sourcesOf(entry).some(each => each.limits?.requestsPerSecond !== undefined),
  },
  {
    field: 'MaxConcurrentRequests',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => sourcesOf(entry).some(each => each.limits?.maxConcurrentRequests !== undefined),
  },
  {
    field: 'CaseInsensitive',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => entry.kind === 'service-router' && (entry.routes ?? []).some(each => each.match?.http?.caseInsensitive),
  },
  {
    field: 'DisableAutoHostRewrite',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => entry.kind === 'terminating-gateway' && (entry.services ?? []).some(each => each.disableAutoHostRewrite),
  },
  {
    field: 'RequestNormalization',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => entry.kind === 'mesh' && entry.http?.incoming?.requestNormalization !== undefined,
  },
  { field: 'PeerLimits', sinceFormat: newerMembersFormat, isUsedBy: entry => entry.kind === 'mesh' && entry.peerLimits !== undefined },
  {
    field: 'RateLimits',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => entry.kind === 'service-defaults' && entry.rateLimits !== undefined,
  },
  // These timeouts are older, but earlier formats do not read a negative one as "no timeout".
  {
    field: 'RequestTimeout',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry =>
      timeoutsOf(entry).some(each => isNegative(each.requestTimeoutMs)) ||
      (entry.kind === 'jwt-provider' && isNegative(entry.jsonWebKeySet?.remote?.requestTimeoutMs)),
  },
  {
    field: 'IdleTimeout',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => timeoutsOf(entry).some(each => isNegative(each.idleTimeoutMs)),
  },
  {
    field: 'ConnectTimeout',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry =>
      entry.kind === 'service-defaults' &&
      [entry.upstreamConfig?.defaults, ...(entry.upstreamConfig?.overrides ?? [])].some(each => isNegative(each?.connectTimeoutMs)),
  },
  {
    field: 'LocalConnectTimeout',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => entry.kind === 'service-defaults' && isNegative(entry.localConnectTimeoutMs),
  },
  {
    field: 'LocalRequestTimeout',
    sinceFormat: newerMembersFormat,
    isUsedBy: entry => entry.kind === 'service-defaults' && isNegative(entry.localRequestTimeoutMs),
  },
]

/** Returns the reason why the entry cannot be stored yet. `olderServers` returns the names of the servers that cannot read a data format. */
export function newerFieldProblem(entry: ConfigEntry, olderServers: (format: number) => string[]): string | undefined {
  for (const row of newerFields) {
    const older = row.isUsedBy(entry) ? olderServers(row.sinceFormat) : []
    if (older.length > 0) return `the servers ${older.join(', ')} would ${row.risk ?? 'misread'} ${row.field}; update them first`
  }
  return undefined
}

/** Throws if a server of an earlier format would misread the registration. */
export function refuseMisreadService(service: Partial<NodeService> | undefined, olderServers?: (format: number) => string[]): void {
  const older = registersHostSource(service) ? (olderServers?.(revocationsFormat) ?? []) : []
  if (older.length > 0)
    throw new MeshError('bad-request', `the servers ${older.join(', ')} would misread the source address "host"; update them first`)
}

function sourcesOf(entry: ConfigEntry): IntentionSource[] {
  return entry.kind === 'service-intentions' ? entry.sources : []
}

function headerMatchesOf(entry: ConfigEntry): PermissionHeader[] {
  return sourcesOf(entry).flatMap(source => (source.permissions ?? []).flatMap(permission => permission.http?.header ?? []))
}

function isNegative(ms = 0): boolean {
  return ms < 0
}
