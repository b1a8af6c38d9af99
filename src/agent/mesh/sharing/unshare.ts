/** The operation `unshare`: expands the request into services and callers, stores the revocation, and finds the callers that still pass. */
import { type Difference, differences } from '../../../mesh/sharing/differences.ts'
import { type ChangeView, changeView } from '../../state/catalog/entries/change-view.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { ChangeOptions, ShareChange } from '../../state/catalog/entries/item-writer.ts'
import { chainNames } from '../../state/catalog/entries/chains.ts'
import { currentActor } from '../../lib/actor.ts'
import type { Call } from '../../../mesh/revocation/revocation.ts'
import { revokedShares } from '../../../mesh/access/revoked-shares.ts'
import { revokedLocalCalls } from './unshare-local.ts'
import { entriesTo } from '../../state/catalog/entries/intention-entries.ts'
import { Tables } from '../../state/catalog/tables/tables.ts'
import type { AppliedFiles } from '../../state/catalog/applied-files.ts'
import { ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { revokeInFiles } from './listed-by-files.ts'
import { diffOf, suspensionStatement } from './share-diff.ts'
import { distinct } from './share-request.ts'
import type { SharingView } from './sharing-view.ts'
import { compareText } from '../../../lib/collections/order.ts'
import { callerText, revocationAdvice, serviceText } from '../../../mesh/access/access-text.ts'
import type { OpenAccess } from '../../../mesh/access/open-access.ts'
import { unshare, withoutPeer } from '../../../mesh/access/unshare.ts'
import { type AccessContext, type Caller, sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import { consumersIn } from '../../../mesh/routing/exported.ts'
import { membersOf } from '../../../mesh/sharing/share-members.ts'
import type { PeerCaller, ShareEntry } from '../../../mesh/sharing/shares.ts'
import { type Suspension, widened } from '../../../mesh/sharing/suspension.ts'

export interface Unshare {
  /** Empty for all services that are shared with the callers. */
  services: readonly string[]
  /** A caller with an empty name stands for its whole peer. Without these and `localCallers`, all peers are revoked. */
  callers: readonly PeerCaller[]
  localCallers?: readonly Caller[] | undefined
  /** The policy for local callers that no intention matches. */
  context?: AccessContext | undefined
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
  request: Unshare,
  parts: { tables: Tables; configEntries: ConfigEntries; appliedFiles?: AppliedFiles },
  permit: (entries: ShareEntry[]) => ShareEntry[],
): Promise<Revoked> {
  const { services, callers, localCallers = [], removesPeer, review } = request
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
  const permitService = (name: string) => permit([ServiceIntentions.parse({ kind: 'service-intentions', name })])
  const store = (part: Unshare, reviewEdit?: ChangeOptions['review']) =>
    configEntries.items.revoke(
      view => {
        const computed = compute(part, view, tables)
        for (const service of new Set(computed.revokes.map(each => each.service))) permitService(service)
        return { ...computed, entries: permit(computed.entries), suspensions: suspends(view) }
      },
      { isDryRun: part.isDryRun, review: reviewEdit },
    )
  const matches = async (part: Partial<Unshare>) => diffOf(await store({ ...request, ...part, isDryRun: true })).length > 0
  const isWhole = callers.length + localCallers.length === 1
  const named = [
    ...services.map(each => ({ name: each, part: { services: [each] }, isWhole: services.length === 1 })),
    ...callers.map(each => ({ name: each.name ? callerText(each) : each.peer, part: { callers: [each], localCallers: [] }, isWhole })),
    ...localCallers.map(each => ({ name: callerText(each), part: { callers: [], localCallers: [each] }, isWhole })),
  ]
  const idle = new Set<object>()
  for (const each of named) if (!each.isWhole && !(await matches(each.part))) idle.add(each)
  const inFiles = await revokeInFiles(
    { matches: call => covers(request, call), review: permitService, reviewDifferences: review, isDryRun: request.isDryRun },
    parts,
  )
  const edit = await store(request, review && (computed => review([...diffOf(computed), ...newlySuspended])))
  const revoked = [...diffOf(edit), ...inFiles.differences]
  const unmatched = named.filter(each => revoked.length === 0 || idle.has(each)).map(each => each.name)
  return { changes: edit.changes, differences: [...revoked, ...newlySuspended], suspensions, unmatched, notes: inFiles.notes }
}

function compute(request: Unshare, view: ChangeView, tables: Tables) {
  const { services, localCallers = [], removesPeer, context = {} } = request
  const byService = callersByService(request, tables)
  const unshared = unshare(view, byService, removesPeer ? [] : groupMembersOf(request, tables))
  // A file revokes nothing, so it needs denials to withdraw a caller that another rule admits.
  const intentions = currentActor()?.claimedFile ? unshared.withDenials : unshared.removed
  const stored = tables.configEntries('service-intentions').value
  const allServices = () => [...stored.map(each => each.name), ...chainNames(tables).value]
  const offboarded = removesPeer ? request.callers[0]!.peer : undefined
  return {
    entries: offboarded ? withoutPeer(view, stored, offboarded) : [...(unshared.exports ? [unshared.exports] : []), ...intentions.values()],
    revokes: [
      ...revokedShares(view, unshared, {
        callersByService: byService,
        isForAll: services.length === 0,
        allServices,
        revocations: view.revocations,
      }),
      ...revokedLocalCalls({ services, callers: localCallers }, view, tables, context),
    ],
    offboarded,
  }
}

/** Returns the callers that lose all services, and whose peer is a member of a sameness group. */
function groupMembersOf({ services, callers }: Unshare, tables: Tables): PeerCaller[] {
  if (services.length > 0) return []
  const groups = tables.configEntries('sameness-group').value
  return callers.filter(({ peer }) => groups.some(({ members }) => members.some(each => each.peer === peer)))
}

function covers({ services, callers, localCallers = [] }: Unshare, { kind, service, peer, caller }: Call): boolean {
  return (
    kind === 'share' &&
    (services.length === 0 || services.some(each => isSameName(each, service))) &&
    (callers.length + localCallers.length === 0 ||
      callers.some(each => each.peer === peer && (each.name === '' || isSameName(each.name, caller))))
  )
}

/** Describes how callers that a stored revocation names can still call. */
export function stillPassing(request: Unshare, view: SharingView): OpenAccess[] {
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

function callersByService({ services, callers, localCallers = [] }: Unshare, tables: Tables): Map<string, readonly PeerCaller[]> {
  if (callers.length === 0 && localCallers.length > 0) return new Map()
  const names = distinct(services.length > 0 ? services : callers.flatMap(each => servicesFor(each.peer, tables)))
  return new Map(names.map(each => [each, callers.length > 0 ? callers : peersFor(each, tables).map(peer => ({ name: '', peer }))]))
}

/** Returns the services that an export or an intention names for the peer. Members are left out, because they follow their service. */
function servicesFor(peer: string, tables: Tables): string[] {
  const { exports } = changeView(tables)
  const exported = (exports?.services ?? []).filter(row => row.consumers.some(each => each.peer === peer)).map(row => row.name)
  const named = tables.configEntries('service-intentions').value.flatMap(each => (sourcesFrom(each, { peer }).length > 0 ? each.name : []))
  const resolver = (name: string) => tables.configEntry('service-resolver', name).value
  const members = new Set([...exported, ...named].flatMap(each => membersOf({ resolver }, each)))
  return [...exported.filter(each => !members.has(each)), ...named].sort(compareText)
}

/** Returns the peers that an export or an intention names for the service, or for `*`. */
function peersFor(service: string, tables: Tables): string[] {
  const named = entriesTo(tables, service).value.flatMap(entry => entry.sources.flatMap(each => each.peer || []))
  return [...new Set([...consumersIn(changeView(tables).exports, service), ...named])]
}
