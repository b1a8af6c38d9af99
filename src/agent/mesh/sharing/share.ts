/** The operation `share`: exports services to peers and allows their callers, in one transaction. */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { MeshError } from '../../../lib/errors.ts'
import { refuseWideningException, share } from '../../../mesh/access/share.ts'
import { historyId, isWithdrawn, memberCaller } from '../../../mesh/apply/history.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { parseAppUrl } from '../../../mesh/catalog/app-url.ts'
import type { App } from '../../../mesh/catalog/managed-service.ts'
import type { ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import type { Difference } from '../../../mesh/sharing/differences.ts'
import { expiryOf } from '../../../mesh/sharing/share-state.ts'
import {
  type PeerCaller,
  type ShareEntries,
  type ShareEntry,
  type ShareTerms,
  deniedIfExpired,
  grantsAccess,
  isCaller,
  onlyExcepts,
} from '../../../mesh/sharing/shares.ts'
import type { ShareRequest } from '../../../wire/sharing/shares.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { Edit } from '../../state/catalog/entries/item-writer.ts'
import type { Call } from '../../../mesh/revocation/revocation.ts'
import { shareCall } from '../../../mesh/access/revoked-shares.ts'
import { membersOf } from '../../../mesh/sharing/share-members.ts'
import { refuseRevokedForFile } from './listed-by-files.ts'
import type { Alongside } from '../../state/catalog/pending-changes.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { currentActor, refineActor } from '../../lib/actor.ts'
import { commitAppShare } from './apps.ts'
import { demandPreviewed, demandSamePeerings, peeringsOf } from './previewed.ts'
import { diffOf, replacesTerms } from './share-diff.ts'
import { inheritanceNotes } from './share-notes.ts'
import { type Shared, demandHttp, demandReachableByGuests, readShareRequest } from './share-request.ts'

export interface Share extends Omit<ShareRequest, 'resume'> {
  /** The request then names one service, whose app gets this address in the same transaction. */
  hosted?: { node: string; app: App } | undefined
  redialled?: ShareTerms['redialled']
  /** Further writes for the same transaction. Not for `hosted`. */
  alongside?: Alongside
}

export interface ShareOutcome extends Shared, Edit {
  differences: Difference[]
  expiresAt: string | undefined
  /** True if the share has replaced terms that allowed calls. */
  replacesTerms: boolean
  /** Names the wildcard shares from which first shares inherit terms. */
  notes: string[]
}

/** `permit` throws unless the client may write the entries. */
export async function shareServices(
  { dryRun, hosted, alongside, previewed, ...request }: Share,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
  permit: (entries: ShareEntry[]) => ShareEntry[],
): Promise<ShareOutcome> {
  const { ttlMs, ...given } = request
  const shared = { ...readShareRequest(request), protocol: hosted && parseAppUrl(hosted.app.url).protocol }
  const { services, callers, members } = shared
  demandReachableByGuests(shared, tables)
  demandHttp({ ...given, ...shared }, tables)
  const shownMs = Date.parse(previewed?.expiresAt ?? '')
  const endMs = ttlMs === undefined ? undefined : shownMs > Date.now() ? shownMs : Date.now() + ttlMs
  const expiresAt = endMs === undefined ? undefined : new Date(endMs).toISOString().replace(/\.\d+/, '')
  const hasExpiry = (service: string, caller: PeerCaller) =>
    tables.configEntry('service-intentions', service).value?.sources.some(each => isCaller(each, caller) && expiryOf(each))
  if (expiresAt && !request.replace && services.every(service => callers.every(caller => hasExpiry(service, caller))))
    refineActor({ operation: 'share renewal' })
  const terms = { ...given, members, expiresAt }
  let notes: string[] = []
  const review = (next: ShareEntry[], entries: ShareEntries) => {
    if (previewed) demandSamePeerings(previewed, peeringsOf(callers, tables))
    if (request.mustBeActive && !services.every(service => callers.every(caller => isActive(entries.intentions(service), caller))))
      throw new MeshError('bad-request', advised`the share has ended, so nothing was changed; "${isthmus`share`}" lists the active ones`)
    for (const service of currentActor()?.claimedFile ? services : [])
      for (const caller of callers) refuseWideningException(entries, service, caller, terms)
    notes = inheritanceNotes(shared, terms, entries)
    const lifts = onlyExcepts(terms) ? [] : namedCalls(shared, entries)
    refuseRevokedForFile(
      lifts.filter(each => services.some(name => nameKey(name) === each.service) || members.includes(each.service)),
      entries.revocations,
    )
    return { entries: permit(next), lifts }
  }
  const reviewChanges = previewed && ((edit: Edit) => demandPreviewed(previewed, 'entries', diffOf(edit)))
  const edit = await (hosted
    ? commitAppShare(
        { ...hosted, service: services[0]!, callers, terms, isDryRun: dryRun, reviewChanges },
        { tables, configEntries },
        review,
      )
    : configEntries.items.changeShares(entries => review(share(entries, services, callers, terms), entries), {
        isDryRun: dryRun,
        review: reviewChanges,
        alongside: alongside && (() => alongside),
      }))
  return { ...shared, ...edit, expiresAt, differences: diffOf(edit), replacesTerms: edit.changes.some(replacesTerms), notes }
}

/** Lists the calls whose revocations a share lifts. A caller of a service may call its members, and a named member is exported to the peer. */
function namedCalls({ services, callers, members }: Shared, entries: ShareEntries): Call[] {
  const names = [...services.flatMap(service => [service, ...membersOf(entries, service)]), ...members]
  return callers.flatMap(caller => [
    ...names.map(name => shareCall(name, caller)),
    ...members.map(name => shareCall(name, { ...caller, name: memberCaller })),
  ])
}

function isActive(entry: ServiceIntentions | undefined, caller: PeerCaller): boolean {
  return entry?.sources.some(each => isCaller(each, caller) && grantsAccess(deniedIfExpired(each, Date.now()))) ?? false
}

/** Removes the denial that a file's withdrawal has left for a caller, so that a wildcard share applies to it again. A revocation stays. */
export async function removeDenial(
  { service, caller, isDryRun }: { service: string; caller: PeerCaller; isDryRun: boolean | undefined },
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
): Promise<void> {
  const compute = (entries: ShareEntries) => {
    const history = tables.histories.get(historyId('share', service, caller.peer)).value
    if (!history || !isWithdrawn(history, caller.name) || (history.hasEnded && !history.exempt.includes(nameKey(caller.name)))) return []
    const entry = entries.intentions(service)
    const sources = entry?.sources.filter(each => !isCaller(each, caller) || each.action !== 'deny') ?? []
    return entry && sources.length < entry.sources.length ? [{ ...entry, sources }] : []
  }
  await configEntries.items.changeShares(compute, { isDryRun })
}
