/**
 * Decides which calls across a peering are revoked: `unshare`, `unimport` or `offboard` has closed them, and no command has opened them
 * since. The histories (apply/history.ts) store this as marks, because a revocation must outlive the config entries. As with intentions, a
 * mark may have wildcards, and the most specific one applies.
 */
import { type History, type HistoryEvent, historyId, memberCaller, subjectOf } from '../apply/history.ts'
import { sourcesFrom } from '../authorization/effective-access.ts'
import { exceptionsOf, mayImport } from '../authorization/imports.ts'
import { withChangedPeers } from '../config/changed-peers.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../config/config-entry.ts'
import { coversService } from '../names/imported-hosts.ts'
import { nameKey } from '../names/service-name.ts'
import { isExportedToPeer, namesExportedTo } from '../routing/exported.ts'
import { expanded } from '../sharing/group-expansion.ts'
import { membersOf } from '../sharing/share-members.ts'
import { configEntryName } from '../validation/config-entry-check.ts'
import { entryKey, type EntryName, type EntrySet } from '../validation/entry-set.ts'
import { PartnerAccess, passesAnywhere, routedEntries } from './partner-access.ts'

/** A peer's call to a local service (`share`), or a local call to a peer's service (`import`). A wildcard stands for all other names. */
export interface PeerCall {
  kind: 'share' | 'import'
  service: string
  peer: string
  caller: string
}

export interface Mark extends PeerCall {
  isRevoked: boolean
}

/** The marks, by peer. */
export type Revocations = ReadonlyMap<string, readonly Mark[]>

/** The config entries of one partition, with their sameness groups expanded. */
export interface Entries {
  partition: string
  datacenter: string
  get: EntrySet['get']
  names: (kind: ConfigEntryKind) => string[]
}

/** A write of a config entry, or its deletion if `entry` is undefined. */
export interface Change extends EntryName {
  entry: ConfigEntry | undefined
}

const routingKinds: readonly ConfigEntryKind[] = ['service-router', 'service-splitter', 'service-resolver']

/** The kinds of entries whose change can open a call across a peering. */
export const openingKinds: readonly ConfigEntryKind[] = [
  ...routingKinds,
  'service-intentions',
  'exported-services',
  'imported-services',
  'sameness-group',
]

export function revocationsIn(histories: Iterable<History>): Revocations {
  const marks = [...histories].flatMap(({ id, marks: own = [] }) => own.map((each): Mark => Object.assign(subjectOf(id), each)))
  return Map.groupBy(marks, each => each.peer)
}

/** Returns the marks that may apply to the peer. Only an import can be revoked for the peer `*`. */
export function marksFor(revocations: Revocations, peer: string): Mark[] {
  return [...new Set(['*', peer])].flatMap(each => revocations.get(each) ?? [])
}

/** The most specific mark that covers the call decides. If two are equally specific, the later one in `marks` does. */
export function isRevoked(marks: readonly Mark[], call: PeerCall): boolean {
  const covers = ({ kind, service, peer, caller }: Mark) =>
    kind === call.kind && [call.peer, '*'].includes(peer) && [call.caller, '*'].includes(caller) && coversService(service, call.service)
  return marks.filter(covers).sort(bySpecificity).at(-1)?.isRevoked ?? false
}

function bySpecificity(a: PeerCall, b: PeerCall): number {
  const rank = (name: string) => (name.endsWith('*') ? name.length : Number.MAX_SAFE_INTEGER)
  return rank(a.peer) - rank(b.peer) || rank(a.service) - rank(b.service) || rank(a.caller) - rank(b.caller)
}

export function markEvent({ kind, service, peer, caller, isRevoked }: Mark): HistoryEvent {
  return { kind: 'marked', id: historyId(kind, service, peer), caller, isRevoked }
}

/**
 * Returns the marks to add after a command's change. No call that is open afterwards stays revoked. If the command `revokes`, the calls
 * that it closes are revoked.
 */
export function marksAfter(before: Entries, changes: readonly Change[], revocations: Revocations, revokes: boolean): Mark[] {
  if (!revokes && revocations.size === 0) return []
  const after = withChanges(before, changes)
  const [wasOpen, isOpen] = [opennessIn(before), opennessIn(after)]
  const added = new Map<string, Mark[]>()
  const calls = affectedCalls([before, after], changes, revocations, changedPeers([before, after], changes))
  for (const call of calls.sort(bySpecificity)) {
    const stored = marksFor(revocations, call.peer)
    const mark = { ...call, isRevoked: (isRevoked(stored, call) || (revokes && wasOpen(call))) && !isOpen(call) }
    if (mark.isRevoked !== isRevoked([...stored, ...marksFor(added, call.peer)], call))
      added.set(call.peer, [...(added.get(call.peer) ?? []), mark])
  }
  return [...added.values()].flat()
}

/** Returns the revoked calls that the changes would open. */
export function reopenedCalls(before: Entries, changes: readonly Change[], revocations: Revocations): PeerCall[] {
  if (revocations.size === 0) return []
  const after = withChanges(before, changes)
  const [wasOpen, isOpen] = [opennessIn(before), opennessIn(after)]
  const peers = [...revocations].flatMap(([peer, marks]) => (marks.some(each => each.kind === 'share' && each.isRevoked) ? peer : []))
  return affectedCalls([before, after], changes, revocations, peers).filter(
    call => isRevoked(marksFor(revocations, call.peer), call) && isOpen(call) && !wasOpen(call),
  )
}

export function entriesIn(set: EntrySet, datacenter: string): Entries {
  return { partition: set.partition, datacenter, get: set.get.bind(set), names: kind => set.all(kind).map(configEntryName) }
}

export function withChanges(base: Entries, changes: readonly Change[]): Entries {
  const changed = new Map(changes.map(each => [entryKey(each), each]))
  function get<K extends ConfigEntryKind>(kind: K, name: string): EntryOf<K> | undefined {
    const change = changed.get(entryKey({ kind, name }))
    return expanded(change ? change.entry : base.get(kind, name), { partition: base.partition, get }) as EntryOf<K> | undefined
  }
  return { ...base, get, names: kind => [...base.names(kind), ...namesOf(changes, [kind])] }
}

/** Returns the service of which `name` is a member (sharing/share-members.ts), if any. */
export function serviceOfMember({ get }: Entries, name: string): string | undefined {
  const resolver = (each: string) => get('service-resolver', each)
  const service = resolver(name)?.redirect?.service
  return service && membersOf({ resolver }, service).includes(name) ? service : undefined
}

/** A member is shared by its export alone. Any other service counts as open without its export, which grants no call by itself. */
function opennessIn(entries: Entries): (call: PeerCall) => boolean {
  const access = new PartnerAccess(routedEntries(entries.get, entries))
  return ({ kind, service, peer, caller }) => {
    if (kind === 'import') return mayImport(importsFor(entries, peer), caller, service, peer)
    if (serviceOfMember(entries, service)) return isExportedToPeer(entries.get('exported-services', entries.partition), service, peer)
    return passesAnywhere(access.of({ name: caller, peer }, service))
  }
}

function importsFor({ get }: Entries, peer: string): EntryOf<'imported-services'>[] {
  return distinct([peer, '*']).flatMap(name => get('imported-services', name) ?? [])
}

type Versions = [before: Entries, after: Entries]

/** Returns the peers whose exports, intentions or sameness groups differ. */
function changedPeers([before, after]: Versions, changes: readonly Change[]): string[] {
  const entries = changes.flatMap(({ kind, name }) => withChangedPeers(before.get(kind, name), after.get(kind, name)))
  const items = entries.flatMap((entry): readonly { peer?: string | undefined }[] => {
    if (entry?.kind === 'exported-services') return entry.services.flatMap(each => each.consumers)
    return entry?.kind === 'service-intentions' ? entry.sources : entry?.kind === 'sameness-group' ? entry.members : []
  })
  return distinct(items.flatMap(each => each.peer || []))
}

/** Lists the calls that the changes may decide, as far as entries and marks tell them apart. Shares are listed only for `peers`. */
function affectedCalls(versions: Versions, changes: readonly Change[], revocations: Revocations, peers: readonly string[]): PeerCall[] {
  const changesShares = changes.some(({ kind }) => kind !== 'imported-services' && openingKinds.includes(kind))
  return [...(changesShares ? sharedCalls(versions, changes, revocations, peers) : []), ...importedCalls(versions, changes, revocations)]
}

function sharedCalls(versions: Versions, changes: readonly Change[], revocations: Revocations, peers: readonly string[]): PeerCall[] {
  if (peers.length === 0) return []
  const [, after] = versions
  const changed = namesOf(changes, ['service-intentions', ...routingKinds])
  const concernsAll = changed.includes('*') || changes.some(each => each.kind === 'sameness-group')
  const others = concernsAll ? after.names('service-intentions') : []
  const intentions = versions.flatMap(({ get }) => others.flatMap(name => get('service-intentions', name) ?? []))
  const changesExports = changes.some(({ kind }) => kind === 'exported-services' || kind === 'sameness-group')
  const accesses = versions.map(each => new PartnerAccess(routedEntries(each.get, each)))
  const isRouted = (service: string) => routingKinds.some(kind => after.get(kind, service))
  const sharedMembers = (entries: Entries, peer: string) => {
    const exported = versions.map(({ get, partition }) => namesExportedTo(get('exported-services', partition), peer))
    const withResolver = new Set(entries.names('service-resolver').map(nameKey))
    // A name whose export changes is read even without a resolver, so that the commit fails if it becomes a member meanwhile.
    const mayBeMember = (name: string) => withResolver.has(name) || exported.some(each => !each.has(name))
    return [...exported[versions.indexOf(entries)]!].filter(name => mayBeMember(name) && serviceOfMember(entries, name))
  }
  return peers.flatMap(peer => {
    const marks = marksFor(revocations, peer).filter(each => each.kind === 'share')
    const services = [
      ...changed,
      ...intentions.flatMap(entry => (sourcesFrom(entry, { peer }).length > 0 ? entry.name : [])),
      ...marks.flatMap(({ service }) => (concernsAll || isRouted(service) ? service : [])),
      ...(changesExports ? versions.flatMap(each => sharedMembers(each, peer)) : []),
    ]
    return distinct(services.map(nameKey)).flatMap((service): PeerCall[] => {
      if (serviceOfMember(after, service)) return [{ kind: 'share', service, peer, caller: memberCaller }]
      const named = accesses.flatMap(access => access.direct.callersOf([service, ...access.otherTargets(service)], { peer }))
      const callers = distinct([...named.map(each => each.name), ...marks.map(each => each.caller)])
      return callers.map((caller): PeerCall => ({ kind: 'share', service, peer, caller }))
    })
  })
}

function importedCalls(versions: Versions, changes: readonly Change[], revocations: Revocations): PeerCall[] {
  const changed = namesOf(changes, ['imported-services'])
  const knownPeers = ({ get, names }: Entries) => [
    ...names('imported-services'),
    ...(get('imported-services', '*')?.exceptions?.map(each => each.peer) ?? []),
  ]
  const peers = changed.includes('*') ? [...versions.flatMap(knownPeers), ...revocations.keys()] : changed
  return distinct(peers.map(nameKey)).flatMap(peer => {
    const marks = marksFor(revocations, peer).filter(each => each.kind === 'import')
    const items = versions
      .flatMap(each => importsFor(each, peer))
      .flatMap(entry => [...entry.services, ...(entry.allPeers ?? []), ...exceptionsOf([entry], peer)])
    const services = distinct(['*', ...items.map(each => nameKey(each.name)), ...marks.map(each => each.service)])
    const callers = distinct(['*', ...items.flatMap(each => each.callers), ...marks.map(each => each.caller)])
    return services.flatMap(service => callers.map((caller): PeerCall => ({ kind: 'import', service, peer, caller })))
  })
}

function namesOf(changes: readonly Change[], kinds: readonly ConfigEntryKind[]): string[] {
  return changes.flatMap(({ kind, name }) => (kinds.includes(kind) ? name : []))
}

function distinct(names: readonly string[]): string[] {
  return [...new Set(names)]
}
