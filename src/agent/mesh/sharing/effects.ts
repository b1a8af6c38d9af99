/**
 * Reports the effect of committed changes on partners, for every writer: the HTTP API, Kubernetes resources and restores. It selects the
 * peers and names that a change can affect, and compares their access in time slices. Call it after the commit, so that it delays no change.
 */
import { type Advice, advise, plainText } from '../../../lib/text/advice.ts'
import { runInSlices } from '../../../lib/time/slices.ts'
import type { CommittedChange } from '../../lib/actor.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import { isTerminating } from '../../state/catalog/entries/linked-services.ts'
import { withAffectedPeers } from '../../state/catalog/tables/peer-topics.ts'
import { Tables } from '../../state/catalog/tables/tables.ts'
import { distinct } from './share-request.ts'
import { type SharingSource, type SharingView, sharingView } from './sharing-view.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { listed } from '../../../lib/text/listed.ts'
import { type AccessChanges, type AccessState, accessChanges } from '../../../mesh/access/access-changes.ts'
import { type NameAccess, PartnerAccess, routedEntries } from '../../../mesh/access/partner-access.ts'
import { routeAdvice, routeNotes } from '../../../mesh/access/route-notes.ts'
import { type Origin, originKey } from '../../../mesh/authorization/effective-access.ts'
import { listsPeers } from '../../../mesh/config/changed-peers.ts'
import { type ConfigEntry, type ConfigEntryKind, configEntryKinds, ExportedServices } from '../../../mesh/config/config-entry.ts'
import { isHttpLike, protocolOf } from '../../../mesh/config/protocol.ts'
import { edgeEntryKinds } from '../../../mesh/explain/what-if.ts'
import { guestHostProblem } from '../../../mesh/names/guest-names.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import { isExportedToPartition, isExportedToPeer, namesExportedTo } from '../../../mesh/routing/exported.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { AccessReport } from '../../../wire/sharing/access-report.ts'
import type { StoredPeering } from '../../../mesh/peering/peering.ts'
import { storedEntriesOf } from '../../state/catalog/entries/changed-tables.ts'
import type { SamenessGroup } from '../../../mesh/config/sameness-group.ts'
import { isOwnName } from '../../../mesh/routing/own-name.ts'

export interface Effects extends AccessChanges {
  /** New warnings about shares whose routes refuse calls, or escape their terms. */
  notes: Advice[]
}

type Get = EntrySet['get']
type Change = { kind: ConfigEntryKind; name: string; versions: [before: ConfigEntry | undefined, after: ConfigEntry | undefined] }

/**
 * Returns the part of an entry that a partner's access may depend on. A kind that is not listed counts as a whole. A sameness group
 * counts by the entries that name it (enforced-changes.ts).
 */
function decidingPart(entry: ConfigEntry | undefined): unknown {
  if (entry === undefined || [...edgeEntryKinds, 'imported-services', 'sameness-group'].includes(entry.kind)) return undefined
  if (entry.kind === 'service-defaults') return entry.protocol ?? ''
  if (entry.kind === 'proxy-defaults') return entry.config?.['protocol']
  return entry.kind === 'mesh' ? [entry.guests?.domain, entry.http?.incoming] : entry
}

/** Returns the changes of config entries that may affect partners, with the first and the last version of each entry. */
export function accessDeciding(committed: readonly CommittedChange[]): Change[] {
  const changes = new Map<string, Change>()
  for (const each of committed.filter(({ kind }) => Object.hasOwn(configEntryKinds, kind))) {
    const [kind, name] = [each.kind as ConfigEntryKind, configEntryName((each.before ?? each.after) as ConfigEntry)]
    const first = changes.get(keyOf(kind, name))
    changes.set(keyOf(kind, name), { kind, name, versions: [first ? first.versions[0] : each.before, each.after] as Change['versions'] })
  }
  return [...changes.values()].filter(
    ({ versions: [before, after] }) => listsPeers(after) || !isSameJson(decidingPart(before), decidingPart(after)),
  )
}

/** Returns the peerings that were created or deleted, each with the version that lacks it: 0 for the former, and 1 for the present. */
export function changedPeerings(committed: readonly CommittedChange[]): Map<string, number> {
  const changes = committed.filter(({ kind, before, after }) => kind === 'peering' && !before !== !after)
  return new Map(changes.map(({ before, after }) => [((before ?? after) as StoredPeering).name, before ? 1 : 0]))
}

export function effectsOfChanges(
  changes: readonly Change[],
  source: SharingSource,
  peerings = new Map<string, number>(),
): Promise<Effects> {
  const { tables } = source
  // Both versions use the same reading of every other entry, so that a concurrent write is not reported as an effect of this one.
  const read = new Map(changes.map(({ kind, name, versions }) => [keyOf(kind, name), versions]))
  const [before, after] = [0, 1].map(side => (kind: ConfigEntryKind, name: string) => {
    if (!read.has(keyOf(kind, name))) {
      const { value } = tables.configEntry(kind, name)
      read.set(keyOf(kind, name), [value, value])
    }
    return read.get(keyOf(kind, name))![side]
  }) as [Get, Get]
  const named = changes.flatMap(({ kind, name }) => (kind.startsWith('service-') ? name : kind === 'exported-services' ? [] : '*'))
  const affected = named.includes('*') ? undefined : named.flatMap(name => namesLeadingTo(tables, name).value)
  const links = changes.flatMap(({ kind, name }) => (kind === 'terminating-gateway' ? name : []))
  let known: string[] | undefined
  const allNames = () =>
    (known ??= [...named, ...namesIn(tables.configEntries().value), ...(links.length > 0 ? tables.services().value.keys() : [])])
  const [exportsKey, exportsOf] = [
    keyOf('exported-services', tables.partitionName),
    (get: Get) => get('exported-services', tables.partitionName),
  ]
  const concerned = changes.flatMap(({ versions }): (ConfigEntry | undefined)[] =>
    versions.some(listsPeers) ? withAffectedPeers(...versions) : [before, after].map(exportsOf),
  )
  const peers = new Set([...[...new Set(concerned)].flatMap(originsIn).flatMap(each => each.peer || []), ...peerings.keys()])
  // Changed exports are reduced to these peers, because indexing both versions for all peers would cost more than the comparison.
  if (exportsOf(before) !== exportsOf(after))
    read.set(exportsKey, [withPeers(exportsOf(before), peers), withPeers(exportsOf(after), peers)])
  const exports = [before, after].map(exportsOf)
  function* scope(): Generator<[Origin, string[]]> {
    for (const peer of peers) {
      const [old, next] = exports.map(each => namesExportedTo(each, peer)) as [ReadonlySet<string>, ReadonlySet<string>]
      const isWhole = !affected || peerings.has(peer)
      const exported = old === next && !isWhole ? [] : [...old, ...next].filter(name => isWhole || old.has(name) !== next.has(name))
      yield [{ peer }, distinct(exported.includes('*') ? ['*', ...exported, ...allNames()] : [...exported, ...(affected ?? [])])]
    }
  }
  return compare([before, after], scope(), source, { links, peerings, groups: groupsAmong(changes.flatMap(each => each.versions)) })
}

/** Compares all access, including that of local callers and other partitions. `only` limits the comparison to these names. */
export function effectsOfRestore(
  sets: [before: EntrySet, after: EntrySet],
  defaultActions: ('allow' | 'deny')[],
  source: SharingSource,
  only?: readonly string[],
): Promise<Effects> {
  const all = sets.flatMap(each => [...each.entries()])
  const names = distinct(['*', ...namesIn(all), ...sets.flatMap(each => each.revocations.services)])
  const origins = new Map([...all.flatMap(originsIn), {}].map(each => [originKey(each), each]))
  function* scope(): Generator<[Origin, string[]]> {
    // Peers come first, in case the comparison reaches its limit.
    for (const { peer, partition } of [...origins.values()].sort((a, b) => Number(!a.peer) - Number(!b.peer))) {
      const exported = peer ? sets.flatMap(each => [...namesExportedTo(each.exports, peer)]) : ['*']
      yield [{ peer, partition }, distinct(only ?? (exported.includes('*') ? [...names, ...exported] : exported))]
    }
  }
  const links = all.flatMap(each => (each.kind === 'terminating-gateway' ? each.name : []))
  return compare(sets.map(each => each.get) as [Get, Get], scope(), source, { links, defaultActions, groups: groupsAmong(all) })
}

const groupsAmong = (entries: readonly (ConfigEntry | undefined)[]) => entries.filter(each => each?.kind === 'sameness-group')

/** The inputs of an access comparison, other than config entries, that differ before and after a change. */
interface Differences {
  /** The terminating gateways whose links may have changed. */
  links: readonly string[]
  /** The versions of the sameness groups that may have changed. */
  groups: readonly SamenessGroup[]
  peerings?: ReadonlyMap<string, number>
  defaultActions?: ('allow' | 'deny')[]
}

async function compare(
  versions: [Get, Get],
  scope: Iterable<[Origin, string[]]>,
  source: SharingSource,
  { links, groups, peerings, defaultActions = [] }: Differences,
): Promise<Effects> {
  const { tables, datacenter } = source
  const stored = storedEntriesOf(tables, datacenter)
  const place = { ...stored, groups: () => [...stored.groups!(), ...groups] }
  const others = Iterator.from(scope).filter(([{ peer = '' }]) => peerings?.has(peer) || !isOwnName(peer, datacenter, place))
  const gateways = links.length > 0 ? [...links, ...tables.configEntries('terminating-gateway').value.map(each => each.name)] : []
  const isLinked = (service: string, get: Get) =>
    gateways.some(each => get('terminating-gateway', each)?.services?.some(({ name }) => name === '*' || isSameName(name, service)))
  const states = versions.map((get, side): AccessState => {
    const isUnserved = (service: string) =>
      service !== '*' &&
      !isLinked(service, get) &&
      isLinked(service, versions[1 - side]!) &&
      tables.connectInstances(service).value.every(isTerminating)
    const entries = { ...routedEntries(get, place), isUnserved }
    const access = new PartnerAccess(entries, { defaultAction: defaultActions[side] ?? 'deny' })
    return { get, access, isCallable: (name, origin) => peerings?.get(origin.peer ?? '') !== side && isCallable(name, origin, get, tables) }
  }) as [AccessState, AccessState]
  const [former, present] = versions.map(get => sharingView(source, get)) as [SharingView, SharingView]
  const notes: Advice[] = []
  const addNotes = (before: NameAccess, after: NameAccess) => {
    const all = after.caller.peer && present.mayRead(after.name) ? routeAdvice(after, present) : []
    const known = all.length > 0 ? routeNotes(before, former).map(plainText) : []
    notes.push(...all.filter(each => !known.includes(each.Advice)))
  }
  return { ...(await runInSlices(accessChanges(states, others, present.mayRead, addNotes))), notes }
}

function isCallable(name: string, { peer, partition }: Origin, get: Get, tables: Tables): boolean {
  const exports = get('exported-services', tables.partitionName)
  if (partition) return namesLeadingTo(tables, name).value.some(each => isExportedToPartition(exports, each, partition))
  if (!peer) return true
  if (!isExportedToPeer(exports, name, peer)) return false
  if (!tables.peering(peer).value?.guest) return true
  const isHttp = isHttpLike(protocolOf(get('service-defaults', name), get('proxy-defaults', 'global')))
  return Boolean(get('mesh', 'mesh')?.guests?.domain) && (name === '*' || (isHttp && guestHostProblem(name, peer) === undefined))
}

/** Converts effects into the lists of an access report. */
export function effectLists({ gained, lost, gaps, notes }: Effects): Required<Pick<AccessReport, 'Allowed' | 'Refused' | 'Notes'>> {
  const item = (text: string) => ({ Text: `${text}.`, Advice: '' })
  const incomplete = `the list of gained and lost access is incomplete: ${listed([...gaps])}`
  return {
    Allowed: gained.map(each => item(each.text)),
    Refused: lost.map(each => item(each.text)),
    Notes: [
      ...(gaps.size > 0 ? [{ ...item(incomplete), ...advise('To see the present access', ['isthmus', 'share']) }] : []),
      ...notes.map(({ Advice: Text, Command }) => ({ Text, Advice: '', ...(Command && { Command }) })),
    ],
  }
}

function withPeers(entry: ExportedServices | undefined, peers: ReadonlySet<string>): ExportedServices | undefined {
  return (
    entry && {
      ...entry,
      services: entry.services.map(({ name, consumers }) => ({ name, consumers: consumers.filter(each => peers.has(each.peer!)) })),
    }
  )
}

function namesIn(entries: readonly ConfigEntry[]): string[] {
  return entries.filter(each => each.kind.startsWith('service-')).map(configEntryName)
}

function originsIn(entry: ConfigEntry | undefined): Origin[] {
  return entry?.kind === 'service-intentions'
    ? entry.sources
    : entry?.kind === 'exported-services'
      ? entry.services.flatMap(each => each.consumers)
      : []
}

function keyOf(kind: string, name: string): string {
  return `${kind}/${nameKey(name)}`
}
