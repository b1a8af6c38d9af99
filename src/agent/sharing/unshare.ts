/** The operation `unshare`: expands the request into services and callers, stores the revocation, and finds the callers that still pass. */
import { type Difference, differences } from '../../mesh/sharing/differences.ts'
import { type ChangeView, changeView } from '../catalog/entries/change-view.ts'
import { ConfigEntries, type ShareChange } from '../catalog/entries/config-entries.ts'
import { entriesTo } from '../catalog/entries/intention-entries.ts'
import { Tables } from '../catalog/tables/tables.ts'
import { diffOf, suspensionStatement } from './share-diff.ts'
import { distinct } from './share-request.ts'
import type { SharingView } from './sharing-view.ts'
import { compareText } from '../../lib/collections/order.ts'
import { callerText, revocationAdvice, serviceText } from '../../mesh/access/access-text.ts'
import type { OpenAccess } from '../../mesh/access/open-access.ts'
import { unenforcedNotes } from '../../mesh/access/route-notes.ts'
import { unshare, withoutPeer } from '../../mesh/access/unshare.ts'
import { sourcesFrom } from '../../mesh/authorization/effective-access.ts'
import { consumersIn } from '../../mesh/routing/exported.ts'
import { membersOf } from '../../mesh/sharing/share-members.ts'
import type { PeerCaller, ShareEntries, ShareEntry } from '../../mesh/sharing/shares.ts'
import { type Suspension, widened } from '../../mesh/sharing/suspension.ts'

export interface Revocation {
  /** Empty for all services that are shared with the callers. */
  services: readonly string[]
  /** Empty for all peers. A caller with an empty name stands for its whole peer. */
  callers: readonly PeerCaller[]
  /** For `peering offboard`, whose one caller is the whole peer: also removes the peer's denials, and suspends nothing. */
  removesPeer?: boolean
  isDryRun: boolean | undefined
}

export interface Revoked {
  changes: ShareChange[]
  differences: Difference[]
  /** The suspensions of Kubernetes resources that apply to the named peers afterwards. */
  suspensions: Suspension[]
  /** The named services and callers for which nothing was revoked. */
  unmatched: string[]
}

/** `permit` throws unless the client may write the entries. */
export async function unshareServices(
  request: Revocation,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
  permit: (entries: ShareEntry[]) => ShareEntry[],
): Promise<Revoked> {
  const { services, callers, removesPeer } = request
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
      : unshare(entries, callersByService(part, tables))
  const store = (part: Revocation) => configEntries.revokeShares(entries => permit(compute(entries, part)), part.isDryRun, suspends)
  const matches = async (part: Partial<Revocation>) => diffOf(await store({ ...request, ...part, isDryRun: true })).length > 0
  const parts = [
    ...services.map(each => ({ name: each, part: { services: [each] }, isWhole: services.length === 1 })),
    ...callers.map(each => ({ name: each.name ? callerText(each) : each.peer, part: { callers: [each] }, isWhole: callers.length === 1 })),
  ]
  const idle = new Set<object>()
  for (const each of parts) if (!each.isWhole && !(await matches(each.part))) idle.add(each)
  const changes = await store(request)
  const ofEntries = diffOf(changes)
  const unmatched = parts.filter(each => ofEntries.length === 0 || idle.has(each)).map(each => each.name)
  return { changes, differences: [...ofEntries, ...newlySuspended], suspensions, unmatched }
}

/** Describes how callers that a stored revocation names can still call. */
export function stillPassing(request: Revocation, view: SharingView): OpenAccess[] {
  return [...callersByService(request, view.tables)]
    .flatMap(([service, callers]) =>
      callers.flatMap(each => (each.name === '' ? view.access.ofOrigin(each, service) : view.access.of(each, service))),
    )
    .flatMap(access => {
      const { name, caller, isOpen } = access
      if (!isOpen || !view.isExported(name, caller.peer!)) return unenforcedNotes(access, view).map(Text => ({ Text, Advice: '' }))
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
