/** The operation `unshare`: expands the request into services and callers, stores the revocation, and finds the callers that still pass. */
import { type Difference, differences } from '../../../mesh/sharing/differences.ts'
import { type ChangeView, changeView } from '../../state/catalog/entries/change-view.ts'
import { ConfigEntries, type ShareChange, type ShareReview } from '../../state/catalog/entries/config-entries.ts'
import { entriesTo } from '../../state/catalog/entries/intention-entries.ts'
import { Tables } from '../../state/catalog/tables/tables.ts'
import type { AppliedFiles } from '../../state/catalog/applied-files.ts'
import { ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { type ListedCall, revokeInFiles } from './listed-by-files.ts'
import { diffOf, suspensionStatement } from './share-diff.ts'
import { distinct } from './share-request.ts'
import type { SharingView } from './sharing-view.ts'
import { compareText } from '../../../lib/collections/order.ts'
import { callerText, revocationAdvice, serviceText } from '../../../mesh/access/access-text.ts'
import type { OpenAccess } from '../../../mesh/access/open-access.ts'
import { unshare, withoutPeer, withRevocationsForAll } from '../../../mesh/access/unshare.ts'
import { sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import { consumersIn } from '../../../mesh/routing/exported.ts'
import { membersOf } from '../../../mesh/sharing/share-members.ts'
import type { PeerCaller, ShareEntries, ShareEntry } from '../../../mesh/sharing/shares.ts'
import { type Suspension, widened } from '../../../mesh/sharing/suspension.ts'

export interface Revocation {
  /** Empty for all services that are shared with the callers. */
  services: readonly string[]
  /** Empty for all peers. A caller with an empty name stands for its whole peer. */
  callers: readonly PeerCaller[]
  /** For `peering offboard`, whose one caller is the whole peer: also removes the peer's denials, and suspends nothing. */
  removesPeer?: boolean
  isDryRun: boolean | undefined
  /** Gets each part of the change before it is stored, and may throw to refuse it. */
  review?: ((differences: Difference[]) => void) | undefined
}

export interface Revoked {
  changes: ShareChange[]
  differences: Difference[]
  /** The suspensions of Kubernetes resources that apply to the named peers afterwards. */
  suspensions: Suspension[]
  /** The named services and callers for which nothing was revoked. */
  unmatched: string[]
  notes: string[]
}

/** `permit` throws unless the client may write the entries. */
export async function unshareServices(
  request: Revocation,
  parts: { tables: Tables; configEntries: ConfigEntries; appliedFiles?: AppliedFiles },
  permit: (entries: ShareEntry[]) => ShareEntry[],
): Promise<Revoked> {
  const { services, callers, removesPeer, review } = request
  const { tables, configEntries } = parts
  // Suspend Kubernetes resources only for known peers, so that a mistyped name leaves no suspension behind.
  const isKnown = (peer: string) => tables.peering(peer).value ?? servicesFor(peer, tables).length > 0
  const wholePeers = distinct(callers.flatMap(each => (each.name === '' ? each.peer : [])))
  const suspended = configEntries.beforeChange && !removesPeer ? wholePeers.filter(isKnown) : []
  const since = new Date().toISOString().replace(/\.\d+/, '')
  const suspends = (view: ChangeView) => suspended.map(peer => widened(view.suspension(peer), peer, services, since))
  const suspensions = suspends(changeView(tables))
  const newlySuspended = differences(tables.suspensions().value.map(suspensionStatement), suspensions.map(suspensionStatement)).filter(
    each => each.Action === 'add',
  )
  const compute = (entries: ShareEntries, part: Revocation) =>
    removesPeer
      ? withoutPeer(entries, tables.configEntries('service-intentions').value, callers[0]!.peer)
      : withRevocationsForAll(entries, unshare(entries, callersByService(part, tables)), groupMembersOf(part, tables))
  const store = (part: Revocation, reviewChanges?: ShareReview) =>
    configEntries.revokeShares(entries => permit(compute(entries, part)), part.isDryRun, suspends, reviewChanges)
  const matches = async (part: Partial<Revocation>) => diffOf(await store({ ...request, ...part, isDryRun: true })).length > 0
  const named = [
    ...services.map(each => ({ name: each, part: { services: [each] }, isWhole: services.length === 1 })),
    ...callers.map(each => ({ name: each.name ? callerText(each) : each.peer, part: { callers: [each] }, isWhole: callers.length === 1 })),
  ]
  const idle = new Set<object>()
  for (const each of named) if (!each.isWhole && !(await matches(each.part))) idle.add(each)
  const permitService = (name: string) => permit([ServiceIntentions.parse({ kind: 'service-intentions', name })])
  const inFiles = await revokeInFiles(
    { matches: call => covers(request, call), review: permitService, reviewDifferences: review, isDryRun: request.isDryRun },
    parts,
  )
  const changes = await store(request, review && (computed => review([...diffOf(computed), ...newlySuspended])))
  const revoked = [...diffOf(changes), ...inFiles.differences]
  const unmatched = named.filter(each => revoked.length === 0 || idle.has(each)).map(each => each.name)
  return { changes, differences: [...revoked, ...newlySuspended], suspensions, unmatched, notes: inFiles.notes }
}

/** Returns the callers that lose all services, and whose peer is a member of a sameness group. */
function groupMembersOf({ services, callers }: Revocation, tables: Tables): PeerCaller[] {
  if (services.length > 0) return []
  const groups = tables.configEntries('sameness-group').value
  return callers.filter(({ peer }) => groups.some(({ members }) => members.some(each => each.peer === peer)))
}

function covers({ services, callers }: Revocation, { kind, service, peer, caller }: ListedCall): boolean {
  return (
    kind === 'share' &&
    (services.length === 0 || services.some(each => isSameName(each, service))) &&
    (callers.length === 0 || callers.some(each => each.peer === peer && (each.name === '' || isSameName(each.name, caller))))
  )
}

/** Describes how callers that a stored revocation names can still call. */
export function stillPassing(request: Revocation, view: SharingView): OpenAccess[] {
  return [...callersByService(request, view.tables)]
    .flatMap(([service, callers]) =>
      callers.flatMap(each => (each.name === '' ? view.access.ofOrigin(each, service) : view.access.of(each, service))),
    )
    .flatMap(access => {
      const { name, caller, isOpen } = access
      if (!isOpen || !view.isExported(name, caller.peer!)) return []
      const { target } = access.routes.find(each => each.isOpen)!
      return {
        Text: `${callerText(caller)} can still call ${serviceText(name)}.`,
        ...(view.mayRead(target) ? revocationAdvice(caller, target) : { Advice: '' }),
      }
    })
}

function callersByService({ services, callers }: Revocation, tables: Tables): Map<string, readonly PeerCaller[]> {
  const names = distinct(services.length > 0 ? services : callers.flatMap(each => servicesFor(each.peer, tables)))
  return new Map(names.map(each => [each, callers.length > 0 ? callers : peersFor(each, tables).map(peer => ({ name: '', peer }))]))
}

/** Returns the services that an export or an intention names for the peer. Members are left out, because they follow their service. */
function servicesFor(peer: string, tables: Tables): string[] {
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  const exported = (exports?.services ?? []).filter(row => row.consumers.some(each => each.peer === peer)).map(row => row.name)
  const named = tables.configEntries('service-intentions').value.flatMap(each => (sourcesFrom(each, { peer }).length > 0 ? each.name : []))
  const resolver = (name: string) => tables.configEntry('service-resolver', name).value
  const members = new Set([...exported, ...named].flatMap(each => membersOf({ resolver }, each)))
  return [...exported.filter(each => !members.has(each)), ...named].sort(compareText)
}

/** Returns the peers that an export or an intention names for the service, or for `*`. */
function peersFor(service: string, tables: Tables): string[] {
  const named = entriesTo(tables, service).value.flatMap(entry => entry.sources.flatMap(each => each.peer || []))
  return [...new Set([...consumersIn(tables.configEntry('exported-services', tables.partitionName).value, service), ...named])]
}
