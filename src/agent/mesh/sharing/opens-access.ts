/** Decides whether a change of config entries would let any caller do more: a peer, a local service, or a client of a gateway. */
import { runInSlices } from '../../../lib/time/slices.ts'
import { loosensSettings } from '../../../mesh/access/loosened-settings.ts'
import { mayImport } from '../../../mesh/authorization/imports.ts'
import { type ConfigEntry, configEntryKinds, ExportedServices } from '../../../mesh/config/config-entry.ts'
import { type BoundaryCase, otherService } from '../../../mesh/explain/boundary-cases.ts'
import { importCalls } from '../../../mesh/explain/import-cases.ts'
import type { CallEnds } from '../../../mesh/explain/outcome.ts'
import { affectedNames, edgeEntryKinds, gapsOf, whatIf } from '../../../mesh/explain/what-if.ts'
import type { Verdict } from '../../../mesh/explain/why-report.ts'
import { namesByConsumer } from '../../../mesh/routing/exported.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { type EntryName, EntrySet } from '../../../mesh/validation/entry-set.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import { changedTables, type EntryTables, writeOf } from '../../state/catalog/entries/changed-tables.ts'
import { accessDeciding, effectsOfRestore } from './effects.ts'
import type { SharingSource } from './sharing-view.ts'

type Source = SharingSource & { defaultAction: 'allow' | 'deny' }
type Versions = [before: EntrySet, after: EntrySet]

const maxEdgeCases = 50_000
const openness: Record<Verdict, number> = { deny: 0, unreachable: 0, depends: 1, unknown: 2, allow: 2 }

/**
 * The versions differ only in the `changed` entries. If the comparison is incomplete, the result is true, except for a single entry that
 * ends some access.
 */
export async function opensAccess(versions: Versions, changed: readonly EntryName[], source: Source): Promise<boolean> {
  const changes = changed.map(({ kind, name }) => ({ kind, name, before: versions[0].get(kind, name), after: versions[1].get(kind, name) }))
  const isLooser = ({ before, after, ...name }: (typeof changes)[number]) =>
    before && after
      ? loosensSettings(before, after)
      : hasDefaults(name) && loosensSettings(before ?? defaultsOf(name), after ?? defaultsOf(name))
  if (changes.some(isLooser) || addsExport(versions)) return true
  if (changedImports(versions, changed).some(each => each.isGain)) return true
  if ((await changedEdgeCalls(versions, changed, source)).calls.some(each => each.isGain)) return true
  const deciding = changes.filter(({ kind, before, after }) => {
    if (kind === 'exported-services' || kind === 'jwt-provider') return false
    return kind === 'sameness-group' || accessDeciding([{ kind, partition: source.tables.partitionName, before, after }]).length > 0
  })
  return deciding.length > 0 && allowsCalls(versions, deciding, source)
}

/** True if default settings apply while the entry does not exist. */
function hasDefaults({ kind }: EntryName): boolean {
  return kind === 'mesh' || kind === 'proxy-defaults' || kind === 'service-defaults'
}

function defaultsOf({ kind, name }: EntryName): ConfigEntry {
  return configEntryKinds[kind].parse({ kind, name })
}

function addsExport(versions: Versions): boolean {
  const [before, after] = versions.map(each => namesByConsumer(each.exports))
  return (['peers', 'partitions'] as const).some(type =>
    [...after![type]].some(([consumer, names]) => {
      const former = before![type].get(consumer) ?? new Set()
      return !former.has('*') && !names.isSubsetOf(former)
    }),
  )
}

/** Returns the calls to peers that the imports allow in only one of the versions. */
export function changedImports(versions: Versions, changed: readonly EntryName[]): (CallEnds & { isGain: boolean })[] {
  if (!changed.some(each => each.kind === 'imported-services')) return []
  return importCalls(versions, [], otherService).flatMap(call => {
    const { service, peer } = call.destination
    const [before, after] = versions.map(each => mayImport(each.imports, call.source.service, service, peer))
    return before === after ? [] : { ...call, isGain: after! }
  })
}

/** Returns the requests to ingress and API gateways that one version admits more than the other, and what was not tested. */
export async function changedEdgeCalls(
  versions: Versions,
  changed: readonly EntryName[],
  { tables, datacenter, defaultAction }: Source,
): Promise<{ calls: { call: BoundaryCase; isGain: boolean }[]; gaps: string[] }> {
  if (!changed.some(({ kind }) => edgeEntryKinds.some(each => each === kind))) return { calls: [], gaps: [] }
  const scope = { names: new Set<string>(), callersOf: () => [], maxCases: maxEdgeCases }
  const found = await runInSlices(whatIf(...versions, [...tables.services().value.keys()], { datacenter, defaultAction }, scope))
  const calls = found.changed.flatMap(({ call, before, after }) => {
    const gain = openness[after.verdict] - openness[before.verdict]
    return gain === 0 ? [] : { call, isGain: gain > 0 }
  })
  return { calls, gaps: gapsOf(found) }
}

/** Returns the names whose callers the changed entries can affect, or undefined for all names. */
export function namesConcerned(versions: Versions, changed: readonly EntryName[], tables: EntryTables): string[] | undefined {
  const affected = affectedNames(...versions, changed)
  const routes = changedTables(tables, [...versions[1].entries()].map(writeOf))
  return affected && [...affected].flatMap(each => namesLeadingTo(routes, each).value)
}

async function allowsCalls(versions: Versions, changed: readonly EntryName[], source: Source): Promise<boolean> {
  const { tables, defaultAction } = source
  const names = namesConcerned(versions, changed, tables)
  // Allowing a partner counts even if `unshare` has removed its export, so intentions are compared as if they were exported.
  const rows = changed.flatMap(({ kind, name }) => {
    const sources = kind === 'service-intentions' ? versions.flatMap(each => each.get(kind, name)?.sources ?? []) : []
    const consumers = sources.flatMap(({ peer, partition }) => (peer || partition ? { peer, partition } : []))
    return consumers.length > 0 ? { name, consumers } : []
  })
  const services = [...(asWritten(versions[0].exports)?.services ?? []), ...rows]
  const exports = ExportedServices.parse({ kind: 'exported-services', name: tables.partitionName, services })
  // Revocations are left out, because a grant that one of them closes would pass after a lift.
  const entries = (set: EntrySet) => new EntrySet([...set.entries(), ...(rows.length > 0 ? [exports] : [])], tables.partitionName)
  const { gained, lost, gaps } = await effectsOfRestore(
    [entries(versions[0]), entries(versions[1])],
    [defaultAction, defaultAction],
    source,
    names,
  )
  return gained.length > 0 || (gaps.size > 0 && (lost.length === 0 || changed.length > 1))
}
