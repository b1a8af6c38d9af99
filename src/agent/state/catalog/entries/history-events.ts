/** Derives from a change of shares or imports the events for the histories (mesh/apply/history.ts) that it concerns. */
import { originOfKey, sourcesFrom } from '../../../../mesh/authorization/effective-access.ts'
import type { Revocation } from '../../../../mesh/revocation/revocation.ts'
import { withChangedPeers } from '../../../../mesh/config/changed-peers.ts'
import type { ExportedServices } from '../../../../mesh/config/config-entry.ts'
import type { ImportedServices } from '../../../../mesh/config/imported-services.ts'
import type { IntentionSource, ServiceIntentions } from '../../../../mesh/config/intention-entry.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { type HistoryEvent, historyId, memberCaller } from '../../../../mesh/apply/history.ts'
import { namesByConsumer, type NamesByConsumer } from '../../../../mesh/routing/exported.ts'
import { serviceOfMember } from '../../../../mesh/sharing/share-members.ts'
import { deniedIfExpired, grantsAccess } from '../../../../mesh/sharing/shares.ts'
import type { Actor } from '../../../lib/actor.ts'
import type { ChangeView, EntryChange } from './change-view.ts'

/** Without `claimedFile`, a command or an expiry has caused the change. */
type Cause = Pick<Actor, 'claimedFile' | 'claimedLifetime'>

interface Grant {
  id: string
  caller: string
  expiresAt?: string | undefined
}

type Exported = NamesByConsumer['peers']

export function historyEvents(changes: readonly EntryChange[], view: ChangeView, cause: Cause = {}): HistoryEvent[] {
  return changes.flatMap(({ kind, name, entry }) => {
    if (kind === 'service-intentions')
      return ofIntentions(name, view.intentions(name), view.expand(entry) as ServiceIntentions | undefined, cause)
    if (kind === 'exported-services') return ofMembers(view, view.expand(entry) as ExportedServices | undefined, cause)
    return kind === 'imported-services' ? ofImports(view, view.entry(kind, name), entry as ImportedServices | undefined, cause) : []
  })
}

/** Bars files from the callers that are revoked although they had no share of their own. `changes` are stored with the revocations. */
export function revocationEvents(revocations: readonly Revocation[], changes: readonly EntryChange[], view: ChangeView): HistoryEvent[] {
  const changed = new Map(changes.flatMap(({ kind, name, entry }) => (kind === 'service-intentions' ? [[nameKey(name), entry]] : [])))
  return revocations.flatMap(({ kind, service, peer, caller, isOverriding }) => {
    if (!isOverriding || !originOfKey(peer).peer) return []
    const entry = changed.has(service) ? (view.expand(changed.get(service)) as ServiceIntentions | undefined) : view.intentions(service)
    const stillOpen = sourcesFrom(entry, { peer }).flatMap(each => (grantsAccess(each) ? each.name : []))
    return { kind: 'ended', id: historyId(kind, service, peer), caller, stillOpen }
  })
}

function ofIntentions(
  service: string,
  stored: ServiceIntentions | undefined,
  next: ServiceIntentions | undefined,
  cause: Cause,
): HistoryEvent[] {
  const [before, after] = withChangedPeers(stored, next).map(entry => entry?.sources.filter(each => each.peer) ?? []) as [
    IntentionSource[],
    IntentionSource[],
  ]
  const asGrant = ({ name, peer, expiresAt }: IntentionSource) => ({ id: historyId('share', service, peer!), caller: name, expiresAt })
  const [granted, granting] = [before, after].map(sources => sources.filter(grantsAccess).map(asGrant)) as [Grant[], Grant[]]
  // The leader may not have recorded an expiry yet.
  const live = before.filter(each => grantsAccess(deniedIfExpired(each, Date.now()))).map(asGrant)
  const changed = without(granting, granted, keyWithExpiry)
  const opened = without(changed, live)
  const { claimedLifetime: ttl } = cause
  return [
    ...eventsOf({ opened, closed: without(granted, granting), open: granting }, cause),
    ...changed.flatMap(({ id, caller, expiresAt: at }) => (ttl && at ? { kind: 'expiry' as const, id, caller, ttl, at } : [])),
  ]
}

function ofMembers(view: ChangeView, next: ExportedServices | undefined, cause: Cause): HistoryEvent[] {
  const isMember = (name: string) => serviceOfMember(view, name) !== undefined
  const [before, after] = withChangedPeers(view.exports, next).map(entry => namesByConsumer(entry).peers) as [Exported, Exported]
  const membersOnlyIn = (exported: Exported, others: Exported) =>
    [...exported].flatMap(([peer, names]) =>
      [...names.difference(others.get(peer) ?? new Set())]
        .filter(isMember)
        .map(name => ({ id: historyId('share', name, peer), caller: memberCaller })),
    )
  // A member has only one caller, so none stays open when its export ends.
  return eventsOf({ opened: membersOnlyIn(after, before), closed: membersOnlyIn(before, after), open: [] }, cause)
}

function ofImports(
  view: ChangeView,
  stored: ImportedServices | undefined,
  next: ImportedServices | undefined,
  cause: Cause,
): HistoryEvent[] {
  const [before, after] = [importedBy(stored), importedBy(next)]
  const events = eventsOf({ opened: without(after, before), closed: without(before, after), open: after }, cause)
  if (cause.claimedFile) return events
  // A new exception revokes an import from all peers for one of them.
  const closed = without(exceptedBy(next), exceptedBy(stored))
  const peers = closed.length > 0 ? new Set(next!.exceptions!.map(each => each.peer)) : []
  const open = [...peers].flatMap(peer => importedBy(view.entry('imported-services', peer)))
  return [...events, ...eventsOf({ opened: [], closed, open }, cause)]
}

function importedBy(entry: ImportedServices | undefined): Grant[] {
  return entry ? [...entry.services, ...(entry.allPeers ?? [])].flatMap(item => grantsOfImport(item, entry.name)) : []
}

function exceptedBy(entry: ImportedServices | undefined): Grant[] {
  return (entry?.exceptions ?? []).flatMap(item => grantsOfImport(item, item.peer))
}

function grantsOfImport({ name, callers }: { name: string; callers: readonly string[] }, peer: string): Grant[] {
  return callers.map(caller => ({ id: historyId('import', name, peer), caller }))
}

function eventsOf({ opened, closed, open }: Record<'opened' | 'closed' | 'open', Grant[]>, { claimedFile }: Cause): HistoryEvent[] {
  const openById = Map.groupBy(open, each => each.id)
  const closing = ({ id, caller, expiresAt }: Grant): HistoryEvent =>
    claimedFile
      ? { kind: 'withdrawn', id, caller, expiresAt }
      : { kind: 'ended', id, caller, stillOpen: openById.get(id)?.map(each => each.caller) ?? [] }
  return [
    ...closed.map(closing),
    ...opened.map(({ id, caller }) => ({ kind: 'opened' as const, id, caller, isByFile: Boolean(claimedFile) })),
  ]
}

const keyOf = ({ id, caller }: Grant) => `${id} ${nameKey(caller)}`
const keyWithExpiry = (grant: Grant) => `${keyOf(grant)} ${grant.expiresAt}`

function without(all: readonly Grant[], removed: readonly Grant[], keyOfGrant = keyOf): Grant[] {
  const keys = new Set(removed.map(keyOfGrant))
  return all.filter(each => !keys.has(keyOfGrant(each)))
}
