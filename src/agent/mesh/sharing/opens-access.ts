/** Decides whether replacing a stored config entry would let any caller do more: a peer, a local service, or a client of a gateway. */
import { runInSlices } from '../../../lib/time/slices.ts'
import { withChange } from '../../../mesh/access/group-removal.ts'
import { loosensSettings } from '../../../mesh/access/loosened-settings.ts'
import { mayImport } from '../../../mesh/authorization/imports.ts'
import { type ConfigEntry, ExportedServices } from '../../../mesh/config/config-entry.ts'
import { otherService } from '../../../mesh/explain/boundary-cases.ts'
import { importCalls } from '../../../mesh/explain/import-cases.ts'
import { affectedNames, edgeEntryKinds, whatIf } from '../../../mesh/explain/what-if.ts'
import type { Verdict } from '../../../mesh/explain/why-report.ts'
import { namesByConsumer } from '../../../mesh/routing/exported.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { type EntryName, EntrySet } from '../../../mesh/validation/entry-set.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import { accessDeciding, effectsOfRestore } from './effects.ts'
import type { SharingSource } from './sharing-view.ts'

type Source = SharingSource & { defaultAction: 'allow' | 'deny' }
type Versions = [before: EntrySet, after: EntrySet]

const maxEdgeCases = 50_000
const openness: Record<Verdict, number> = { deny: 0, unreachable: 0, depends: 1, unknown: 2, allow: 2 }

/** `written` is the entry as its writer sent it. If the comparison is incomplete, the result is true unless the entry ends some access. */
export async function opensAccess(written: ConfigEntry, source: Source): Promise<boolean> {
  const { tables, datacenter } = source
  const [{ kind }, name] = [written, configEntryName(written)]
  const present = new EntrySet(tables.configEntries().value, tables.partitionName)
  const versions: Versions = [present, withChange(present, [written], [], datacenter)]
  const [before, after] = versions.map(each => each.get(kind, name))
  if (!before || loosensSettings(before, after!) || addsExport(versions)) return true
  if (kind === 'exported-services' || kind === 'jwt-provider') return false
  if (kind === 'imported-services') return addsImport(versions)
  if (edgeEntryKinds.some(each => each === kind)) return opensEdge(versions, source)
  const decidesCalls = kind === 'sameness-group' || accessDeciding([{ kind, partition: tables.partitionName, before, after }]).length > 0
  return decidesCalls && allowsCalls(versions, { kind, name }, source)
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

function addsImport(versions: Versions): boolean {
  return importCalls(versions, [], otherService).some(({ source, destination: { service, peer } }) => {
    const [before, after] = versions.map(each => mayImport(each.all('imported-services'), source.service, service, peer))
    return after && !before
  })
}

async function opensEdge(versions: Versions, { tables, datacenter, defaultAction }: Source): Promise<boolean> {
  const scope = { names: new Set<string>(), callersOf: () => [], maxCases: maxEdgeCases }
  const { changed } = await runInSlices(whatIf(...versions, [...tables.services().value.keys()], { datacenter, defaultAction }, scope))
  return changed.some(({ before, after }) => openness[after.verdict] > openness[before.verdict])
}

async function allowsCalls(versions: Versions, changed: EntryName, source: Source): Promise<boolean> {
  const { tables, defaultAction } = source
  const affected = affectedNames(...versions, [changed])
  const names = affected && [...affected].flatMap(each => namesLeadingTo(tables, each).value)
  // Allowing a partner counts even if `unshare` has removed its export, so intentions are compared as if they were exported.
  const sources = changed.kind === 'service-intentions' ? versions[1].get(changed.kind, changed.name)!.sources : []
  const consumers = sources.flatMap(({ peer, partition }) => (peer || partition ? { peer, partition } : []))
  const services = [...(asWritten(versions[0].exports)?.services ?? []), { name: changed.name, consumers }]
  const exports = ExportedServices.parse({ kind: 'exported-services', name: tables.partitionName, services })
  const entries = (set: EntrySet) => [...set.entries(), ...(consumers.length > 0 ? [exports] : [])]
  const { gained, lost, gaps } = await effectsOfRestore(
    [entries(versions[0]), entries(versions[1])],
    [defaultAction, defaultAction],
    source,
    names,
  )
  return gained.length > 0 || (gaps.size > 0 && lost.length === 0)
}
