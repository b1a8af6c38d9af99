/** The warnings for a write of a config entry. The API, `whatif` and the Kubernetes controller all get them here, so add a new group to `warningsForWrite`. */
import type { AdviceText } from '../../../../../lib/text/advice.ts'
import { namePortAdvice } from '../../../../../mesh/catalog/kubernetes.ts'
import type { ConfigEntry, ConfigEntryKind } from '../../../../../mesh/config/config-entry.ts'
import { checkConfigEntry, configEntryName, normaliseConfigEntry } from '../../../../../mesh/validation/config-entry-check.ts'
import { datacenterNotes, defaultGroupNotes, entryNotes, sharedCaNotes } from '../../../../../mesh/validation/entry-notes.ts'
import { keepRestrictions, renewalNotes, restrictionNotes } from '../../../../../mesh/validation/restrictions.ts'
import { resolverTimeoutNotes } from '../../../../../mesh/validation/timeout-notes.ts'
import { unknownPeerNotes } from '../../../../../mesh/validation/unknown-peer-notes.ts'
import { beginsChain, compileWithChange } from '../../../../state/catalog/entries/chains.ts'
import { edgeNotes } from '../../../../state/catalog/entries/edge-sources.ts'
import { hostSettingsNote, withHostSettings } from '../../../../state/catalog/entries/host-settings.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import type { EntryName, EntrySet } from '../../../../../mesh/validation/entry-set.ts'
import type { ServiceName } from '../../../../../mesh/explain/why-report.ts'
import type { Call } from '../../route.ts'
import { groupNotes } from './group-notes.ts'
import { protocolNotes } from './protocol-notes.ts'
import { hostSource, sourceAddressMeta } from '../../../../../mesh/catalog/source-address.ts'
import { proxyKey } from '../../../../../wire/proxies/traffic-report.ts'
import type { ProxyReports } from '../../../../mesh/traffic/proxy-reports.ts'
import { lacksHostSource } from '../../../../../wire/snapshots/proxy-capabilities.ts'
import { changedTables, membershipOf, writeOf } from '../../../../state/catalog/entries/changed-tables.ts'
import { withoutOwnName } from '../../../../../mesh/routing/own-name.ts'
import { changedEnds, emptyTargetNotes, routeEnds, type InstancesOf } from '../../../../../mesh/explain/empty-targets.ts'
import { affectedNames } from '../../../../../mesh/explain/what-if.ts'
import { runInSlices } from '../../../../../lib/time/slices.ts'
import { subsetEndpoints } from '../../../../state/catalog/endpoints.ts'
import { listed } from '../../../../../lib/text/listed.ts'
import type { CheckServiceNode } from '../../../../../mesh/catalog/service.ts'
import { ignoresVirtualPorts } from '../../../../mesh/traffic/ignored-ports.ts'
import { chainKinds } from '../../../../../mesh/routing/routed-names.ts'
import { SnapshotBuilder } from '../../../../mesh/snapshots/snapshot-builder.ts'
import { refusalOf } from '../../../../mesh/snapshots/subscribed-names.ts'
import { mayRead } from '../../../../mesh/traffic/traffic-rows.ts'

interface Source {
  tables: Tables
  /** The tables filtered by the ACLs of the warnings' reader. */
  visible: Pick<Tables, 'configEntry' | 'configEntries' | 'connectInstances'>
  datacenter: string
  trustDomain: string
  reports?: Pick<ProxyReports, 'streamsOf' | 'hasEnvoys'>
  /** True if the reader lacks `peering:read`, and so must not learn which peers exist. */
  hidesPeers?: boolean
  mayReadInstances?: (of: ServiceName) => boolean
}

interface Write {
  entry: ConfigEntry
  /** The entry that the write replaces. Without it, no warning says that a restriction is kept or removed. */
  stored?: ConfigEntry | undefined
  /**
   * True if other entries change together with this one. Warnings that compare it with the stored entries would then mislead, and are
   * skipped.
   */
  isInBatch?: boolean
  /** The sameness groups that are written together with this entry. */
  groups?: readonly ConfigEntry[]
  /** True if the writer lacks `mesh:write`, which limits the entry's exposed paths to the app's own port. */
  exposesOwnPortOnly?: boolean
}

/**
 * Returns all warnings for a write; call it before the write. For an entry that is already stored, it returns only the warnings that hold
 * as long as the entry exists.
 */
export function warningsForWrite({ entry, stored, isInBatch, groups = [], exposesOwnPortOnly }: Write, source: Source): AdviceText[] {
  const { tables, visible, datacenter } = source
  const partition = tables.partitionName
  const normal = normaliseConfigEntry(entry, partition)
  const membership = membershipOf(changedTables(tables, groups.map(writeOf)))
  const kept = withHostSettings(normal, tables)
  return [
    ...ownNotes(entry, datacenter, partition),
    ...restrictionNotes(stored, kept),
    ...(kept === normal ? [] : [hostSettingsNote]),
    ...renewalNotes(stored, keepRestrictions(stored, normal), () => visible.configEntry('exported-services', partition).value),
    ...(isInBatch ? [] : relatedNotes(entry, source)),
    ...(exposesOwnPortOnly ? ['without mesh:write, an exposed path applies only where LocalPathPort is the port of the app'] : []),
    ...hostSourceNotes(entry, source),
    ...ignoredPortNotes(entry, source),
    ...unknownPortNotes(entry, source),
    ...unknownPeerNotes(
      withoutOwnName(entry, datacenter, membership),
      () => (source.hidesPeers ? undefined : tables.peerings().value.map(each => each.name)),
      datacenter,
    ),
    ...protocolNotes(tables, { kind: entry.kind, name: configEntryName(entry) }, entry),
    ...(isInBatch && entry.kind !== 'sameness-group' ? [] : routingNotes(normal, source)),
  ]
}

/** Returns a function for the warnings that `isInBatch` skips. Call it once all entries are stored. */
export function warningsAfterBatch(given: Source): (entry: ConfigEntry) => AdviceText[] {
  const { visible } = given
  // Listing the entries again for each of them would take quadratic time.
  const lists = new Map<ConfigEntryKind | undefined, unknown>()
  const configEntries = (kind?: ConfigEntryKind) => lists.getOrInsertComputed(kind, () => visible.configEntries(kind))
  const source: Source = {
    ...given,
    visible: {
      configEntries: configEntries as typeof visible.configEntries,
      configEntry: (kind, name) => visible.configEntry(kind, name),
      connectInstances: visible.connectInstances.bind(visible),
    },
  }
  return entry => [...relatedNotes(entry, source), ...routingNotes(entry, source)]
}

/** The tables for the warnings of an API call, in which a warning names only services that the caller may read. */
export function warningSource({ agent, unfiltered, caller }: Pick<Call, 'agent' | 'unfiltered' | 'caller'>): Source {
  return {
    tables: unfiltered,
    visible: agent.tables,
    datacenter: agent.config.datacenter,
    trustDomain: agent.ca.trustDomain,
    reports: agent.traffic.reports,
    mayReadInstances: name => mayRead(caller.authorizer, name),
    hidesPeers: !caller.authorizer.allows('peering', 'read'),
  }
}

/** Warnings that depend only on the entry itself, so they can be shown to an unauthenticated caller. */
export function ownNotes(entry: ConfigEntry, datacenter: string, partition: string): string[] {
  return [
    ...entryNotes(entry),
    ...datacenterNotes(entry, datacenter),
    ...sharedCaNotes(entry, partition),
    ...defaultGroupNotes(entry, partition),
  ]
}

/** Warnings about how the entry interacts with other config entries. */
function relatedNotes(entry: ConfigEntry, { tables, visible }: Source): string[] {
  const all = () => visible.configEntries().value
  return [...resolverTimeoutNotes(entry, all), ...edgeNotes(entry, tables), ...furtherPortNotes(entry, tables, visible)]
}

function hostSourceNotes(entry: ConfigEntry, { visible, reports }: Source): string[] {
  if (entry.kind !== 'service-defaults' || entry.meta?.[sourceAddressMeta] !== hostSource) return []
  const sidecars = visible.connectInstances(entry.name).value
  return sidecars.some(({ node, service }) => reports?.streamsOf(proxyKey(node.node, service.id)).some(lacksHostSource))
    ? [`a sidecar of ${entry.name} cannot apply the source address "host", and so refuses all callers; for the remedy, run: isthmus check`]
    : []
}

function ignoredPortNotes(entry: ConfigEntry, { tables, visible, reports }: Source): string[] {
  if (entry.kind !== 'service-defaults' || !entry.virtualPorts?.length) return []
  const ignores = ({ node, service }: CheckServiceNode) =>
    reports?.streamsOf(proxyKey(node.node, service.id)).some(each => ignoresVirtualPorts(service, each, tables))
  const callers = [...tables.services().value.keys()].filter(name => visible.connectInstances(name).value.some(ignores))
  if (callers.length === 0) return []
  return [`an Envoy or a sidecar of 0.6.0 ignores VirtualPorts, so for ${listed(callers)}, every port of the name leads to ${entry.name}`]
}

function unknownPortNotes(entry: ConfigEntry, { tables, mayReadInstances = () => true }: Source): string[] {
  const isUnknown = (service: string) =>
    mayReadInstances({ service, peer: '' }) &&
    refusalOf({ service, peer: '' }, false, new SnapshotBuilder(), { tables }) !== undefined &&
    !chainKinds.some(kind => tables.configEntry(kind, service).value)
  const unknown = entry.kind === 'service-defaults' ? (entry.virtualPorts ?? []).filter(each => isUnknown(each.service)) : []
  return unknown.map(({ port, service }) => `port ${port} leads to ${service}, which has no instance in the mesh`)
}

function furtherPortNotes(entry: ConfigEntry, tables: Tables, visible: Source['visible']): string[] {
  if (entry.kind !== 'service-intentions') return []
  const callers = entry.sources.filter(each => !each.peer && !each.partition && (each.permissions?.length || entry.jwt?.providers?.length))
  const pods =
    callers.length > 0 ? visible.connectInstances(entry.name).value.flatMap(({ node }) => tables.pod(node.address).value ?? []) : []
  const ports = [...new Set(pods.flatMap(pod => (pod.names[0]!.service === entry.name ? pod.ports : [])))].join(', ')
  if (ports === '') return []
  const names = callers.map(each => each.name).join(', ')
  return [
    `${names} cannot call the further ports of ${entry.name} (${ports}), where requests are not checked; to allow one, ${namePortAdvice}`,
  ]
}

function routingNotes(entry: ConfigEntry, source: Source): AdviceText[] {
  if (!beginsChain(entry.kind) && entry.kind !== 'sameness-group') return []
  // Skip an invalid entry: these warnings expect valid entries, and the write refuses an invalid one anyway.
  if (checkConfigEntry(entry, source.tables.partitionName) !== undefined) return []
  return [...subsetNotes(entry, source), ...groupNotes(entry, source)]
}

/** A write warns only of the subsets of running services, because entries may be written before their services are deployed. */
function subsetNotes(entry: ConfigEntry, source: Source): string[] {
  if (!beginsChain(entry.kind)) return []
  const { tables, visible, datacenter, trustDomain } = source
  const name = configEntryName(entry)
  const compiled = compileWithChange(tables, { service: name, datacenter, trustDomain }, { kind: entry.kind, name, entry })
  const ends = (compiled.ok ? routeEnds(compiled.chain) : []).filter(
    ({ targets: [first] }) => first?.subset.filter && visible.connectInstances(first.service).value.length > 0,
  )
  return emptyTargetNotes(ends, instancesIn(source))
}

/** Returns the warnings of a preview about all targets without an instance that the change sends calls to. */
export async function previewedTargetNotes(
  versions: readonly [before: EntrySet, after: EntrySet],
  changed: readonly EntryName[],
  source: Source,
): Promise<string[]> {
  const ends = await runInSlices(changedEnds(versions, affectedNames(...versions, changed), source.datacenter))
  return emptyTargetNotes(ends, instancesIn(source))
}

function instancesIn({ tables, mayReadInstances = () => true }: Source): InstancesOf {
  return ({ service, peer = '', subset }) => {
    if (!mayReadInstances({ service, peer })) return undefined
    const all = tables.connectInstances(service, peer.toLowerCase()).value
    return subset.filter && subsetEndpoints(all, subset).endpoints.length === 0 ? [] : all.map(each => each.service.meta)
  }
}
