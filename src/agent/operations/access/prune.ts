/**
 * Chooses the stored config entries that `config write --prune` deletes. A missing file is weaker evidence than `config delete`, so an entry
 * stays if another writer owns it, or if its deletion would open access or change how a running service is called. A route is different:
 * deleting a broken one always lets more calls pass, so it stays only if calls would escape a restriction.
 */
import { dialAddressMeta } from '../../../mesh/catalog/dial-address.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { chainKinds } from '../../../mesh/routing/routed-names.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { mapInSlices } from '../../../lib/time/slices.ts'
import { type Escape, escapesAt } from '../../../mesh/access/escaped-restrictions.ts'
import { PartnerAccess, routedEntries } from '../../../mesh/access/partner-access.ts'
import { type Change, entriesIn, withChanges } from '../../../mesh/access/entry-changes.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { changedGuardedSetting } from '../../../mesh/acl/defaults-permissions.ts'
import { mayReadEntry, writePermissions } from '../../../mesh/acl/entry-permissions.ts'
import { isGranted } from '../../../mesh/acl/permission.ts'
import { importTargets, partsOfShareKey, peerOf } from '../../../mesh/apply/applied-files.ts'
import { hostService, isManaged } from '../../../mesh/catalog/single-host.ts'
import { sourceAddressMeta } from '../../../mesh/catalog/source-address.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { chainProtocol, protocolOf } from '../../../mesh/config/protocol.ts'
import { hostHeaderOf } from '../../../mesh/match/host-rewrite.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import { isExportedToPeer } from '../../../mesh/routing/exported.ts'
import { claimsOf, sourceMeta } from '../../../mesh/sharing/claims.ts'
import { hasItems } from '../../../mesh/sharing/entry-items.ts'
import { membersOf } from '../../../mesh/sharing/share-members.ts'
import { entryKey, entryLabel, type EntryName } from '../../../mesh/validation/entry-set.ts'
import { sharingView } from '../../mesh/sharing/sharing-view.ts'
import { beginsChain, namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import { changedTables, entrySetOf, type EntryTables, snapshotOf, writeOf } from '../../state/catalog/entries/changed-tables.ts'
import type { EntryDeletion, EntryWrite } from '../../state/catalog/entries/entry-writer.ts'
import { EntryChecks } from '../../state/catalog/entries/entry-checks.ts'
import { afterDeletion } from '../../state/catalog/entries/host-settings.ts'
import { acceptedItems } from '../../state/catalog/entries/write-steps.ts'
import type { AccessRequest } from './request.ts'
import { viewerOf } from './sharing-source.ts'

export interface Pruning {
  deletions: EntryDeletion[]
  /** `isDrift` is set for a route that no other writer owns. Those come first, in an order in which they can be deleted one by one. */
  kept: (EntryName & { reason: string; isDrift: boolean })[]
}

type Deletion = Change & EntryDeletion

export async function planPruning(call: AccessRequest, writes: readonly (EntryWrite & { name: EntryName })[]): Promise<Pruning> {
  const { agent } = call
  const ownerOf = await ownersIn(call)
  const stored = snapshotOf(call.unfiltered)
  const changes = agent.configEntries.changesOf(writes)
  const written = changedTables(stored, changes)
  const listed = new Set(writes.map(each => entryKey(each.name)))
  const by = viewerOf(call)
  const pending = new Map<Deletion, ConfigEntry>()
  for (const entry of stored.configEntries().value.map(asWritten))
    if (!listed.has(entryKey(writeOf(entry))) && mayDelete(by, entry))
      pending.set({ ...writeOf(entry), entry: undefined, cas: entry.modifyIndex }, entry)

  const kept: Pruning['kept'] = []
  /** Keeps the entries for which there is a reason. Returns true if there are any. */
  function keep(reasonOf: (deletion: Deletion, entry: ConfigEntry) => string | undefined, isOwned = false): boolean {
    const count = pending.size
    for (const [deletion, entry] of pending) {
      const reason = reasonOf(deletion, entry)
      if (reason === undefined) continue
      kept.push({ kind: deletion.kind, name: deletion.name, reason, isDrift: !isOwned && beginsChain(deletion.kind) })
      pending.delete(deletion)
    }
    return pending.size < count
  }
  keep((_, entry) => ownerOf(entry), true)
  // A kept entry may need others, so the checks repeat until they keep no further one.
  while (pending.size > 0) {
    const deletions = [...pending.keys()]
    const after = changedTables(written, deletions)
    const checks = new EntryChecks(stored, [...changes, ...deletions], agent.config.datacenter)
    const neededText = (deletion: Deletion) => {
      const problem = checks.problemOf(deletion)?.message ?? gatewayUsing(deletion, after)
      return problem && `another entry needs it (${problem.trim()})`
    }
    if (keep((deletion, entry) => changedSetting(entry, after, call) ?? neededText(deletion))) continue
    const routes = deletions.filter(each => beginsChain(each.kind))
    const reasons = await reasonsAgainstRerouting(routes, written, call)
    if (keep(deletion => reasons.get(entryKey(deletion)))) continue
    const rerouted = changedTables(written, routes)
    const before = entrySetOf(rerouted)
    const opensNothing = async (some: Deletion[]) =>
      !(await agent.configEntries.opensAccess([before, entrySetOf(changedTables(rerouted, some))], some))
    const others = deletions.filter(each => !beginsChain(each.kind))
    const opening = new Set(others).difference(new Set(await acceptedItems(others, opensNothing)))
    if (!keep(deletion => (opening.has(deletion) ? 'its deletion could open access' : undefined))) break
  }
  return { deletions: [...pending.keys()], kept: inDeletionOrder(kept, written) }
}

/** A route precedes the routes that it leads to. More names lead to those, or they have the same name and a later kind. */
function inDeletionOrder(kept: Pruning['kept'], tables: EntryTables): Pruning['kept'] {
  const depthOf = ({ name }: EntryName) => namesLeadingTo(tables, name).value.length
  const drift = chainKinds.flatMap(kind => kept.filter(each => each.isDrift && each.kind === kind))
  return [...drift.toSorted((a, b) => depthOf(a) - depthOf(b)), ...kept.filter(each => !each.isDrift)]
}

/**
 * Returns the routes whose deletion would let calls escape a restriction, by their keys. The intentions that have the restriction stay too.
 * Otherwise the next write would find the route broken, and delete it.
 */
async function reasonsAgainstRerouting(
  routes: readonly Deletion[],
  tables: EntryTables,
  call: AccessRequest,
): Promise<Map<string, string>> {
  if (routes.length === 0) return new Map()
  const { config, acl } = call.agent
  const context = { defaultAction: acl.defaultIntention().value }
  const entries = entrySetOf(tables)
  const accessWithout = (deleted: readonly Deletion[]) => {
    const { get, ...place } = withChanges(entriesIn(entries, config.datacenter), deleted)
    return new PartnerAccess(routedEntries(get, place), context)
  }
  const stored = sharingView({ tables: call.unfiltered, datacenter: config.datacenter }).access.entries
  const written = accessWithout([]).entries
  const unchanged = {
    // The written entries may be valid only without the routes, for example if a protocol becomes tcp.
    formerChain: (name: string) => written.chain!(name) ?? stored.chain!(name),
    revocations: call.unfiltered.revocations().value,
    isExported: (name: string, peer: string) => isExportedToPeer(entries.exports, name, peer),
  }
  const escapes = new Map<Deletion, Escape[]>()
  let harmless = new Set<Deletion>()
  await acceptedItems(routes, async deleted => {
    const rerouting = { ...unchanged, after: accessWithout(deleted) }
    // An attempt adds routes to the accepted ones, and changes only the names that lead to those.
    const names = new Set(deleted.flatMap(each => (harmless.has(each) ? [] : namesLeadingTo(tables, each.name).value)))
    const found = (await mapInSlices(names, name => escapesAt(name, rerouting))).flat()
    // A route is refused for good only in an attempt that has added it alone, as the last one.
    escapes.set(deleted.at(-1)!, found)
    if (found.length === 0) harmless = new Set(deleted)
    return found.length === 0
  })
  const reasons = new Map<string, string>()
  for (const route of new Set(routes).difference(harmless))
    for (const { target, restriction, entry } of escapes.get(route)!) {
      reasons.getOrInsert(entryKey(route), `its deletion could let calls escape ${restriction} at ${target}`)
      if (entry) reasons.set(entryKey({ kind: 'service-intentions', name: entry }), `it restricts the calls of ${entryLabel(route)}`)
    }
  return reasons
}

export function mayPruneAll(by: Authorizer): boolean {
  return by.allows('mesh', 'write') && by.allowsAll('service', 'write') && by.allowsAll('intention', 'write')
}

function mayDelete(by: Authorizer, entry: ConfigEntry): boolean {
  const { kind, name } = writeOf(entry)
  if (changedGuardedSetting(entry, undefined) && !by.allows('mesh', 'write')) return false
  return mayReadEntry(by, kind, name) && writePermissions({ kind, name }).every(each => isGranted(by, each))
}

/** Returns a function that says which other writer owns an entry or a part of it. */
async function ownersIn({ agent, unfiltered: tables }: AccessRequest): Promise<(entry: ConfigEntry) => string | undefined> {
  const records = (await agent.appliedFiles.list()).flatMap(each => (each.isRemoved ? [] : each.applied))
  const importedPeers = new Set(records.flatMap(importTargets).map(peerOf))
  const importsFromAll = records.some(each => Object.values(each.imports).some(({ terms }) => terms.isForAllPeers))
  const resolver = (name: string) => tables.configEntry('service-resolver', name).value
  const withMembers = (names: string[]) => new Set(names.flatMap(name => [name, ...membersOf({ resolver }, name)]).map(nameKey))
  const ofFiles = withMembers(records.flatMap(each => Object.keys(each.shares).map(key => partsOfShareKey(key).app)))
  const ofApps = withMembers([...tables.services().value].flatMap(([name, tags]) => (isManaged({ tags }) ? name : [])))
  const ownedBy = (owner: string) => `it belongs to ${owner}`

  return entry => {
    const isClaimed = hasItems(entry) && Object.values(claimsOf(entry)).some(each => each.by.length > 0)
    if (isClaimed || entry.meta?.[sourceMeta] !== undefined) return ownedBy('Kubernetes')
    if (afterDeletion(entry.kind, tables)) return ownedBy('the command "up"')
    // The controller, which sets this hook, writes the setting for the chart's gateway.
    if (entry.kind === 'mesh' && entry.peering?.peerThroughMeshGateways && agent.configEntries.beforeChange) return ownedBy('Kubernetes')
    if (entry.kind === 'imported-services') {
      if (importedPeers.has(entry.name) || (entry.name === '*' && importsFromAll)) return ownedBy('the command "apply"')
      return entry.services.some(each => each.callers.includes(hostService)) ? ownedBy('the command "up"') : undefined
    }
    const services = sharedNames(entry).map(nameKey)
    if (services.some(each => ofFiles.has(each))) return ownedBy('the command "apply"')
    return services.some(each => ofApps.has(each)) ? ownedBy('the command "share --app"') : undefined
  }
}

/** Returns the services for whose share a command may have written the entry. */
function sharedNames(entry: ConfigEntry): string[] {
  if (entry.kind === 'exported-services') return entry.services.map(each => each.name)
  return entry.kind === 'service-defaults' || entry.kind === 'service-intentions' || entry.kind === 'service-resolver' ? [entry.name] : []
}

/** Says which setting of a running service the deletion changes. `after` lacks the entry. */
function changedSetting(entry: ConfigEntry, after: EntryTables, { unfiltered: tables }: AccessRequest): string | undefined {
  if (entry.kind !== 'service-defaults' && entry.kind !== 'proxy-defaults') return undefined
  const withEntry = changedTables(after, [writeOf(entry)])
  for (const service of entry.kind === 'service-defaults' ? [entry.name] : tables.services().value.keys()) {
    if (tables.connectInstances(service).value.length === 0) continue
    const [present, next] = [settingsOf(service, withEntry), settingsOf(service, after)]
    const setting = Object.keys(present).find(name => !isSameJson(present[name], next[name]))
    if (setting) return `its deletion would change the ${setting} of a running service`
  }
  return undefined
}

function settingsOf(service: string, tables: EntryTables): Record<string, unknown> {
  const [own, global] = [tables.configEntry('service-defaults', service).value, tables.configEntry('proxy-defaults', 'global').value]
  return {
    protocol: [protocolOf(own, global), chainProtocol(own, global)],
    'source address': own?.meta?.[sourceAddressMeta],
    'dialled address': own?.meta?.[dialAddressMeta],
    'Host header': hostHeaderOf(own),
  }
}

/** The validation lets a gateway name a missing certificate, but a deleted private key cannot be read back. */
function gatewayUsing({ kind, name }: EntryName, after: EntryTables): string | undefined {
  if (kind !== 'inline-certificate' && kind !== 'file-system-certificate') return undefined
  const gateway = after
    .configEntries('api-gateway')
    .value.find(({ listeners }) => listeners?.some(({ tls }) => tls.certificates?.some(each => isSameName(each.name, name))))
  return gateway && `api-gateway/${gateway.name} names it`
}
