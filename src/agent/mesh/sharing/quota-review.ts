/** Refuses a write that adds a quota which a connected Envoy cannot enforce, unless the write also ends access. */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { MeshError } from '../../../lib/errors.ts'
import { termsOnlyAtName } from '../../../mesh/access/lost-terms.ts'
import { lossText } from '../../../mesh/access/route-notes.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { consumersIn } from '../../../mesh/routing/exported.ts'
import { type EntryName, EntrySet } from '../../../mesh/validation/entry-set.ts'
import type { ConcernedProxies, ProxyStream } from '../../../wire/cluster/server-link.ts'
import { chainNames } from '../../state/catalog/entries/chains.ts'
import { changedTables, entrySetOf, type EntryTables, snapshotOf, writeOf } from '../../state/catalog/entries/changed-tables.ts'
import { quotasOf, skippedQuotas, withoutQuotas } from './envoy-quotas.ts'
import { opensAccess } from './opens-access.ts'
import { usedRoutes } from './route-review.ts'
import { sharingView, type SharingSource } from './sharing-view.ts'

/** `streams` is called only if the write changes an entry's quotas. */
export async function reviewNewQuotas(
  written: readonly ConfigEntry[],
  source: SharingSource & { defaultAction: 'allow' | 'deny' },
  streams: (concerned: ConcernedProxies) => Promise<ProxyStream[]>,
  deleted: readonly EntryName[] = [],
): Promise<void> {
  const { tables } = source
  const writes = written.map(writeOf)
  const limiting = writes.filter(
    ({ kind, name, entry }) => quotasOf(entry) && !isSameJson(quotasOf(entry), quotasOf(tables.configEntry(kind, name).value)),
  )
  if (limiting.length === 0) return
  const proxies = (await streams({ revision: 0, services: ['*'], meshGateways: true })).filter(each => each.isEnvoy)
  if (proxies.length === 0) return
  const changes = [...writes, ...deleted.map(each => ({ ...each, entry: undefined }))]
  const before = snapshotOf(tables)
  // Like the tables, an entry set expands sameness groups.
  const expanded = entrySetOf(changedTables(before, changes))
  const after = changedTables(
    before,
    changes.map(({ kind, name }) => ({ kind, name, entry: expanded.get(kind, name) })),
  )
  const versions = [before, after] as const
  const problem = ownQuotaProblem(versions, limiting, { ...source, proxies }) ?? routedQuotaProblem(versions, { ...source, proxies })
  if (problem === undefined) return
  // The write ends access if undoing it would open some.
  const bare = (version: EntryTables) => new EntrySet(version.configEntries().value.map(withoutQuotas), tables.partitionName)
  if (await opensAccess([bare(after), bare(before)], changes, source)) return
  throw new MeshError('invalid', `nothing was changed; otherwise ${problem}`)
}

type Versions = readonly [before: EntryTables, after: EntryTables]

function ownQuotaProblem(
  [before, after]: Versions,
  limiting: readonly EntryName[],
  { tables, proxies }: SharingSource,
): string | undefined {
  const entries = new Set(limiting.map(({ kind, name }) => `${kind}/${name}`))
  for (const envoy of proxies!.flatMap(({ node, proxyId }) => tables.serviceOf(node, proxyId) ?? [])) {
    const stored = new Set(skippedQuotas(envoy, before).map(each => JSON.stringify(each)))
    const added = skippedQuotas(envoy, after).find(each => entries.has(each.entry) && !stored.has(JSON.stringify(each)))
    if (added)
      return `a quota in ${added.entry} is not enforced, because an instance of ${envoy.service} is an Envoy; use a proxy of isthmus, or limit only the request rate of an HTTP service`
  }
  return undefined
}

/** An Envoy at the target of a route does not apply the quota of the name that a partner has called. */
function routedQuotaProblem(versions: Versions, source: SharingSource): string | undefined {
  const [stored, found] = versions.map(version => {
    const entries = entrySetOf(version)
    const view = sharingView(source, (kind, name) => entries.get(kind, name))
    const accesses = chainNames(version).value.flatMap(name =>
      consumersIn(entries.exports, name).flatMap(peer => view.access.ofOrigin({ peer }, name)),
    )
    const losses = accesses.flatMap(access =>
      usedRoutes(access, view)
        .filter(route => termsOnlyAtName(access, route).includes('quota'))
        .map(({ target }) => [JSON.stringify([access.name, access.caller, target]), lossText(access, target, 'quota', view)] as const),
    )
    return new Map(losses)
  })
  return [...found!].find(([key, text]) => text && !stored!.has(key))?.[1]
}
