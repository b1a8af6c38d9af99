/** The operations `share` and `unshare`. Each stores its change, and returns its differences, its warnings and its access report. */
import { reviewAppRoutes } from './app-routes.ts'
import { keepsEarlierAddress } from '../../state/catalog/entries/dial-address.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { chainKinds } from '../../../mesh/routing/routed-names.ts'
import { withChanges } from '../../../mesh/access/entry-changes.ts'
import { enforcedEntries } from '../../../mesh/authorization/enforced-entries.ts'
import { discardedTermsNotes, staysClosedNotes } from '../../../mesh/access/revocation-text.ts'
import { shareCall } from '../../../mesh/access/revoked-shares.ts'
import { WrittenAccess } from '../../../mesh/access/written-access.ts'
import { onlyExcepts, type PeerCaller } from '../../../mesh/sharing/shares.ts'
import { openInPeers, stillRouted } from '../../mesh/sharing/unshare-local.ts'
import { storedEntriesOf, writeOf } from '../../state/catalog/entries/changed-tables.ts'
import { observedServices } from '../../state/catalog/observed-services.ts'
import { previewAccess } from './preview.ts'
import { addWarnings, advised, isthmus } from '../../../lib/text/advice.ts'
import { MeshError } from '../../../lib/errors.ts'
import { writePermissions } from '../../../mesh/acl/entry-permissions.ts'
import { type Difference, diffed, differences } from '../../../mesh/sharing/differences.ts'
import { entryNotes } from '../../../mesh/validation/entry-notes.ts'
import { defaultHost } from '../../../mesh/match/host-rewrite.ts'
import { managedSidecars } from '../../state/catalog/pending-changes.ts'
import { withChangedPeers } from '../../../mesh/config/changed-peers.ts'
import { resumeAdvice, suspensionText, type Suspension } from '../../../mesh/sharing/suspension.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { ShareRequest, ShareResult, UnshareRequest } from '../../../wire/sharing/shares.ts'
import { currentActor, refineActor } from '../../lib/actor.ts'
import type { ShareChange } from '../../state/catalog/entries/item-writer.ts'
import { appRows } from '../../mesh/sharing/apps.ts'
import { reportAccess } from './report.ts'
import { guestUrl } from '../../state/catalog/guest-urls.ts'
import { shareNotes } from '../../mesh/sharing/share-notes.ts'
import { anyCallerOf, distinct } from '../../mesh/sharing/share-request.ts'
import { sourceWithProxies, forgedPartnerNotes, permitOf, sharingParts, sharingSource, viewerOf } from './sharing-source.ts'
import { type Share, shareServices } from '../../mesh/sharing/share.ts'
import { stillPassing, unshareServices } from '../../mesh/sharing/unshare.ts'
import { liftRevocations } from '../../mesh/sharing/lift.ts'
import { demandPreviewedRemoval, peeringsOf } from '../../mesh/sharing/previewed.ts'
import { suspensionStatement } from '../../mesh/sharing/share-diff.ts'
import { sharingView } from '../../mesh/sharing/sharing-view.ts'
import type { AccessRequest } from './request.ts'

const resumeWarning =
  'all resources for this peer then apply, also those that were added since; list them with: kubectl get shares,serviceintentions,exportedservices -A'

const nothingOpens = advised`this opens no call, because the config entries allow none of them; to allow one: ${isthmus`share SERVICE --with CALLER@PEER`}`

export async function share(call: AccessRequest, request: Share): Promise<{ result: ShareResult; changes: ShareChange[] }> {
  const { dryRun, hosted } = request
  // Only an app of `share --app` needs a stored choice to get its caller's Host.
  const hasApp = () => hosted || request.services.some(each => managedSidecars(each, call.unfiltered).length > 0)
  const hostHeader = request.hostHeader === '' && !hasApp() ? defaultHost : request.hostHeader
  // Applying a file changes nothing that the file does not state.
  const isRedialled = (name: string) =>
    name !== '*' &&
    !currentActor()?.claimedFile &&
    keepsEarlierAddress(name, call.unfiltered) &&
    viewerOf(call).allows('service', 'write', name)
  // `share --app` tries its app itself.
  const routeNotes = hosted ? [] : await reviewAppRoutes(call, request.services)
  const shared = await shareServices(
    { ...request, hostHeader, redialled: request.services.filter(isRedialled) },
    sharingParts(call),
    permitOf(call),
  )
  const { services, callers, changes } = shared
  const result: ShareResult = {
    ...diffed(shared.differences),
    Warnings: entryWarnings(call, changes),
    ExpiresAt: shared.expiresAt,
    ...(dryRun && { Peerings: peeringsOf(callers, call.unfiltered) }),
    ...(shared.replacesTerms && { ReplacesTerms: true }),
  }
  // After a dry run, the warnings must be about the entries as they would be.
  const { unfiltered: tables, partition } = call
  const named = services.flatMap(service => callers.map(each => shareCall(service, each)))
  const revocations = tables.revocations().value.lifting(dryRun && !onlyExcepts({ ...request, expiresAt: shared.expiresAt }) ? named : [])
  const written = withChanges(storedEntriesOf(tables, call.agent.config.datacenter), dryRun ? changes.map(each => writeOf(each.after)) : [])
  const view = sharingView(await sourceWithProxies(call, services), dryRun ? enforcedEntries(written, revocations) : undefined)
  const closed = new WrittenAccess(written).revokedWithin(revocations, named)
  addWarnings(result, ...staysClosedNotes(closed, revocations, partition), ...shared.notes, ...shareNotes(shared, view, call.agent.tables))
  result.Warnings.push(...routeNotes, ...(await forgedPartnerNotes(call, services)))
  for (const suspension of call.unfiltered.suspensions().value)
    if (callers.some(each => each.peer === suspension.peer))
      addWarnings(
        result,
        advised`this share does not follow Kubernetes resources: ${suspensionText(suspension)}; ${resumeAdvice(suspension)}`,
      )
  const URLs = distinct(callers.map(each => each.peer)).flatMap(peer =>
    services.flatMap(each => guestUrl(each, peer, call.unfiltered) ?? []),
  )
  const Access = await reportAccess(call, hosted && !dryRun ? { services } : undefined)
  if (Access?.Notes) Access.Notes = Access.Notes.filter(({ Text }) => !result.Warnings.includes(Text))
  return { result: { ...result, ...(URLs.length > 0 && { URLs }), Access }, changes }
}

/** Ends the suspension of the Kubernetes resources that share with the peers in `resume`. */
export async function resumeResources(call: AccessRequest, request: ShareRequest): Promise<ShareResult> {
  if (request.services.length + request.callers.length > 0)
    throw new MeshError('bad-request', 'resume applies to all services and callers of the peer: name none')
  const suspensions = request.resume.map(peer => {
    const found = call.unfiltered.suspensions().value.find(each => each.peer === nameKey(peer))
    if (!found)
      throw new MeshError(
        'bad-request',
        advised`the resources that share with ${peer} are not suspended; "${isthmus`share`}" lists the suspensions`,
      )
    return found
  })
  demandIntentions(call, suspensions)
  refineActor({ operation: 'share resume' })
  if (!request.dryRun) for (const each of suspensions) await call.agent.configEntries.resume(each)
  return { ...diffed(differences(suspensions.map(suspensionStatement), [])), Warnings: [resumeWarning] }
}

function demandIntentions({ caller }: AccessRequest, suspensions: readonly Suspension[]): void {
  const names = suspensions.flatMap(each => each.services ?? '*')
  caller.demandAll(names.flatMap(name => writePermissions({ kind: 'service-intentions', name })))
}

async function lift(call: AccessRequest, request: UnshareRequest): Promise<ShareResult> {
  refineActor({ operation: 'unshare lift' })
  const lifted = (dryRun: boolean) => liftRevocations({ ...request, dryRun }, sharingParts(call), permitOf(call))
  const planned = await lifted(true)
  const before = call.unfiltered.revocations().value
  const revocations = before.lifting(planned.calls)
  // The report of a stored change compares only the access of partners, and a lift may also open local calls.
  const preview = await previewAccess(
    call,
    planned.edit.changes.map(each => writeOf(each.after)),
    revocations,
  )
  const { differences: changes, calls, notes } = request.dryRun ? planned : await lifted(false)
  const report = request.dryRun ? preview : await reportAccess(call)
  const closed = new WrittenAccess(storedEntriesOf(call.unfiltered, call.agent.config.datacenter)).revokedWithin(revocations, calls)
  const result: ShareResult = { ...diffed(changes), Warnings: [], Access: report && { ...report, Allowed: preview?.Allowed ?? [] } }
  const isOpening = changes.length === 0 || preview?.Allowed?.length
  addWarnings(
    result,
    ...staysClosedNotes(closed, revocations, call.partition),
    ...discardedTermsNotes(revocations.changesSince(before).removed.filter(each => !revocations.closing(each))),
    ...notes,
    ...(isOpening || notes.length > 0 ? [] : [nothingOpens]),
  )
  return result
}

export async function unshare(call: AccessRequest, given: UnshareRequest): Promise<ShareResult> {
  if (given.lift) return lift(call, given)
  const { services, callers, peers, dryRun, previewed } = given
  const named = callers.map(each => anyCallerOf(each, call.partition))
  const local = { services, callers: named.filter(each => !each.peer) }
  const context = { defaultAction: call.agent.acl.defaultIntentionPolicy, observed: observedServices(call.unfiltered) }
  const request = {
    services,
    callers: [...(named.filter(each => each.peer) as PeerCaller[]), ...peers.map(peer => ({ name: '', peer: nameKey(peer) }))],
    localCallers: local.callers,
    context,
    isDryRun: dryRun,
    review: previewed && ((changes: Difference[]) => demandPreviewedRemoval(previewed, changes)),
  }
  if (services.length + named.length + peers.length === 0) throw new MeshError('bad-request', 'name a service, a caller or a peer')
  const { tables: visible } = call.agent
  const isUnknown = (name: string) => name !== '*' && visible.instances(name).value.length === 0 && !hasEntries(name, call.unfiltered)
  const unknown = services.filter(isUnknown)
  const apps = () => appRows(sharingView(sharingSource(call)), viewerOf(call))
  const sharedApps = new Set(apps().flatMap(each => (each.IsShared ? each.Name : [])))
  const revoked = await unshareServices(request, sharingParts(call), permitOf(call))
  const { suspensions } = revoked
  const result: ShareResult = {
    ...diffed(revoked.differences),
    Warnings: [...entryWarnings(call, revoked.changes), ...revoked.notes],
    Unmatched: revoked.unmatched,
  }
  // A wildcard also admits callers to a mistyped name, so its revocation succeeds.
  if (result.Diff.length > 0) result.Warnings.push(...unknown.map(each => `no service ${each} is registered or configured; check the name`))
  if (!dryRun) addWarnings(result, ...suspensions.map(each => advised`${suspensionText(each)}; ${resumeAdvice(each)}`))
  if (dryRun) return result
  const unshared = apps().filter(each => !each.IsShared && (sharedApps.has(each.Name) || services.includes(each.Name)))
  if (unshared.length > 0) result.UnsharedApps = unshared.map(({ Name, Node }) => ({ Name, Node }))
  // Report access even if nothing changed: the operator may have mistyped a name, or be repeating a revocation that was not confirmed.
  const concerned = result.Diff.length === 0 && { concerned: { services: services.length > 0 ? services : ['*'], meshGateways: true } }
  const report = (await reportAccess(call, { ...concerned, peers: request.callers.map(each => each.peer) }))!
  const view = sharingView(sharingSource(call))
  const passing = [...stillPassing(request, view), ...stillRouted(local, view, context)]
  const Access = {
    ...report,
    Open: [...passing, ...report.Open, ...(viewerOf(call).allows('peering', 'read') ? openInPeers(local, view) : [])],
  }
  return passing.length === 0 ? { ...result, Access } : { ...result, IsStillOpen: true, Access: { ...Access, IsEnforced: false } }
}

function hasEntries(name: string, tables: Tables): boolean {
  return (['service-intentions', 'service-defaults', ...chainKinds] as const).some(kind => asWritten(tables.configEntry(kind, name).value))
}

function entryWarnings(call: AccessRequest, changes: readonly ShareChange[]): string[] {
  // Warn only of Envoys that may exist now. `isthmus top` reports an Envoy that connects later.
  const mayHaveEnvoys = call.agent.others !== undefined || call.agent.traffic.reports.hasEnvoys
  const changed = changes.map(({ before, after }) => withChangedPeers(before, after)[1])
  return [...new Set(changed.flatMap(each => (each.kind === 'service-defaults' ? [] : entryNotes(each, { mayHaveEnvoys }))))]
}
