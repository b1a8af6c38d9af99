/**
 * Refuses a write after which partners would get more than was shared: an app would take them for local clients, or their calls would reach
 * a route's target without a term of the name that they called. Only a write that opens access is refused, never one that ends it.
 */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { MeshError } from '../../../lib/errors.ts'
import { termsOnlyAtName } from '../../../mesh/access/lost-terms.ts'
import type { NameAccess, RouteAccess } from '../../../mesh/access/partner-access.ts'
import { indirectRoutes, isReachable, lossText } from '../../../mesh/access/route-notes.ts'
import { leakedSample } from '../../../mesh/access/route-samples.ts'
import type { Term } from '../../../mesh/authorization/called-name.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { expanded } from '../../../mesh/sharing/group-expansion.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import type { EntryName, EntrySet } from '../../../mesh/validation/entry-set.ts'
import type { ConcernedProxies, ProxyStream } from '../../../wire/cluster/server-link.ts'
import { chainNames, namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import { changedTables, type EntryTables, writeOf } from '../../state/catalog/entries/changed-tables.ts'
import { withAffectedPeers } from '../../state/catalog/tables/peer-topics.ts'
import { refuseLocalPartners } from './local-partners.ts'
import { proxiesOfRoutes, sharingView, storedEntries, type SharingSource, type SharingView } from './sharing-view.ts'

const reviewedKinds = new Set(['service-router', 'service-splitter', 'service-resolver', 'service-intentions', 'exported-services'])

interface Risk {
  access: NameAccess
  route: RouteAccess
  term: Term
}

/** `streams` is called only if the write makes a term depend on the proxies. */
export async function reviewOpenedAccess(
  written: readonly ConfigEntry[],
  source: SharingSource & { isTemporary: boolean },
  streams: (concerned: ConcernedProxies) => Promise<ProxyStream[]>,
  deleted: readonly EntryName[] = [],
): Promise<void> {
  const reviewed = written.filter(each => reviewedKinds.has(each.kind))
  if (reviewed.length === 0) return
  const after = changedTables(source.tables, [...written.map(writeOf), ...deleted.map(each => ({ ...each, entry: undefined }))])
  const context = { partition: after.partitionName, get: storedEntries(after) }
  const get: EntrySet['get'] = (kind, name) => expanded(after.configEntry(kind, name).value, context)
  const entries = reviewed.map(each => expanded(each, context))
  if (!source.isTemporary) refuseLocalPartners(entries, source, get)
  const risks = [...newRisks(entries, sharingView(source), sharingView(source, get), after)]
  if (risks.length === 0) return
  const names = [...new Set(risks.map(each => each.access.name))]
  const view = sharingView({ ...source, proxies: await streams(proxiesOfRoutes(source, names, get)!) }, get)
  for (const { access, route, term } of risks) {
    const text = lossText(access, route.target, term, view)
    if (text) throw new MeshError('invalid', `nothing was changed; otherwise ${text}`)
  }
}

function* newRisks(entries: readonly ConfigEntry[], before: SharingView, after: SharingView, tables: EntryTables): Generator<Risk> {
  const isForAll = entries.some(each => each.kind === 'exported-services' || configEntryName(each) === '*')
  const concerned = isForAll ? chainNames(tables).value : entries.flatMap(each => namesLeadingTo(tables, configEntryName(each)).value)
  for (const name of new Set(concerned)) {
    if (after.access.otherTargets(name).length === 0) continue
    for (const peer of affectedPeers(entries, name, before))
      for (const access of after.access.ofOrigin({ peer }, name)) {
        const former = before.access.of(access.caller, name)
        for (const route of usedRoutes(access, after)) {
          const formerRoutes = usedRoutes(former, before).filter(each => isSameName(each.target, route.target))
          for (const term of newTerms(access, route, former, formerRoutes)) yield { access, route, term }
        }
      }
  }
}

export function usedRoutes(access: NameAccess, view: SharingView): RouteAccess[] {
  return indirectRoutes(access, view).filter(each => each.isOpen && isReachable(access, each.target, view))
}

function newTerms(access: NameAccess, route: RouteAccess, former: NameAccess, formerRoutes: readonly RouteAccess[]): Term[] {
  const terms = termsOnlyAtName(access, route)
  if (formerRoutes.length === 0) return terms
  // A new term of the called name opens nothing.
  if (!isSameJson(former.own.source, access.own.source)) return []
  const known = new Set(formerRoutes.flatMap(each => termsOnlyAtName(former, each)))
  // A target with other paths than before may have become stricter, so only a request that passes counts.
  return terms.filter(term => !known.has(term) && (term !== 'paths' || leakedSample(route, route.rules[0]!, route.atTarget!)))
}

/** Returns the peers whose calls to the name the entries may change. */
function affectedPeers(entries: readonly ConfigEntry[], name: string, { tables }: SharingView): Set<string> {
  const versions = entries.flatMap((entry): (ConfigEntry | undefined)[] =>
    entry.kind === 'service-intentions' || entry.kind === 'exported-services'
      ? withAffectedPeers<ConfigEntry | undefined>(tables.configEntry(entry.kind, entry.name).value, entry)
      : [tables.configEntry('service-intentions', name).value],
  )
  const origins = versions.flatMap((entry): { peer?: string | undefined }[] =>
    entry?.kind === 'exported-services'
      ? entry.services.flatMap(each => each.consumers)
      : entry?.kind === 'service-intentions'
        ? entry.sources
        : [],
  )
  return new Set(origins.flatMap(each => each.peer || []))
}
