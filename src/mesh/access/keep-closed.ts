/**
 * The rule for every writer that cannot lift a revocation: edits a change of config entries so that it opens no revoked call
 * (revocations.ts), and removes no denial that is a revocation. The rest of the change applies, because it may end other access.
 */
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'
import { coversCall } from '../authorization/imports.ts'
import type { ConfigEntry } from '../config/config-entry.ts'
import type { ImportedService } from '../config/imported-services.ts'
import { type IntentionSource, ServiceIntentions } from '../config/intention-entry.ts'
import { isExportedToPeer } from '../routing/exported.ts'
import { claimedChanges, claimsOf, withClaims } from '../sharing/claims.ts'
import { hasItems, itemKey } from '../sharing/entry-items.ts'
import { asWritten } from '../sharing/group-expansion.ts'
import { withImport } from '../sharing/import-items.ts'
import { isRevocation } from '../sharing/share-state.ts'
import { grantsAccess, revocationOf } from '../sharing/shares.ts'
import { normaliseConfigEntry } from '../validation/config-entry-check.ts'
import { entryKey, type EntrySet } from '../validation/entry-set.ts'
import { callerText, serviceText } from './access-text.ts'
import { PartnerAccess, passesAnywhere, routedEntries } from './partner-access.ts'
import { type Change, type Entries, type PeerCall, reopenedCalls, type Revocations, serviceOfMember, withChanges } from './revocations.ts'
import { withoutExport } from './unshare.ts'

/** The removal of a sameness group's member can also revoke a caller of this cluster. Its `peer` is empty. */
export type ClosedCall = PeerCall & { partition?: string | undefined }

export interface KeptClosed {
  /** The given changes in their order, followed by those of further entries. The further ones only close access. */
  changes: Change[]
  calls: ClosedCall[]
  /** True if an item that the change would have added is left out. */
  omitsItems: boolean
}

/** `given` has the entries in their stored form. They are judged together, so pass all entries of a transaction. */
export function keepClosed(before: Entries, given: readonly Change[], revocations: Revocations): KeptClosed {
  const draft = new Draft(before, given)
  const denied = given.flatMap(({ kind, name }) => (kind === 'service-intentions' ? keepDenials(draft, name) : []))
  const reopened = () => reopenedCalls(before, draft.changes, revocations)
  const calls = reopened()
  if (calls.length === 0) return { changes: draft.changes, calls: denied, omitsItems: false }
  const omitted = calls.filter(call => (call.kind === 'share' ? omitShare(draft, call) : omitImport(draft, call)))
  // The remaining calls pass by a wildcard, a sameness group or a route. A denial for all services may make the others unnecessary.
  for (const call of reopened().filter(each => each.service === '*')) deny(draft, call)
  for (const call of reopened()) deny(draft, call)
  omitUnusedExports(draft, calls)
  return { changes: draft.changes, calls: [...denied, ...calls], omitsItems: omitted.length > 0 }
}

class Draft {
  readonly before: Entries
  readonly #changes: Map<string, Change>

  constructor(before: Entries, given: readonly Change[]) {
    this.before = before
    this.#changes = new Map(given.map(each => [entryKey(each), each]))
  }

  get changes(): Change[] {
    return [...this.#changes.values()]
  }

  /** Returns the written form of an entry after the changes. */
  get: EntrySet['get'] = (kind, name) => {
    const change = this.#changes.get(entryKey({ kind, name }))
    return asWritten(change ? (change.entry as never) : this.before.get(kind, name))
  }

  /** Edited items lose their claims, because they are no longer what a Kubernetes resource defines. */
  set(edited: ConfigEntry): void {
    if (!hasItems(edited)) return
    const { kind, name } = edited
    const entry = normaliseConfigEntry(edited, this.before.partition)
    const claims = { ...claimsOf(this.get(kind, name)) }
    for (const { item } of claimedChanges(this.get(kind, name), entry)) delete claims[itemKey(item)]
    const isEmpty =
      entry.kind === 'service-intentions'
        ? entry.sources.length === 0
        : entry.kind === 'exported-services' && entry.services.length === 0 && !entry.meta
    this.#changes.set(entryKey(entry), { kind, name, entry: isEmpty ? undefined : withClaims(entry, claims) })
  }
}

const sourceKey = (source: IntentionSource) => itemKey({ type: 'source', source })

/** Adds sources to the intentions of a service, in place of those for the same callers. */
function putSources(draft: Draft, name: string, sources: readonly IntentionSource[]): void {
  const entry = draft.get('service-intentions', name) ?? ServiceIntentions.parse({ kind: 'service-intentions', name })
  const replaced = new Set(sources.map(sourceKey))
  draft.set({ ...entry, sources: [...sources, ...entry.sources.filter(each => !replaced.has(sourceKey(each)))] })
}

/** Returns the callers whose denials the change has omitted, or replaced by a grant. */
function keepDenials(draft: Draft, service: string): ClosedCall[] {
  const { name = service, sources = [] } = asWritten(draft.before.get('service-intentions', service)) ?? {}
  const stored = sources.filter(each => isRevocation(each) && !each.samenessGroup)
  if (stored.length === 0) return []
  const written = new Map(draft.get('service-intentions', name)?.sources.map(each => [sourceKey(each), each]))
  const lost = stored.filter(each => !written.has(sourceKey(each)) || !isRevocation(written.get(sourceKey(each))!))
  if (lost.length > 0) putSources(draft, name, lost)
  return lost
    .filter(each => written.get(sourceKey(each))?.action !== 'deny')
    .map(({ name: caller, peer = '', partition }) => ({ kind: 'share', service: name, caller, peer, partition }))
}

/** Undoes the change of the source that names the call, or of a member's export. Returns false if there is none. */
function omitShare(draft: Draft, { service, peer, caller }: PeerCall): boolean {
  const exports = draft.get('exported-services', draft.before.partition)
  if (exports && serviceOfMember({ ...draft.before, get: draft.get }, service)) {
    draft.set(withoutExport(exports, service, peer))
    return true
  }
  const isOwn = (source: IntentionSource) => source.peer === peer && source.name === caller
  const entry = draft.get('service-intentions', service)
  if (!entry?.sources.some(each => isOwn(each) && grantsAccess(each))) return false
  const stored = asWritten(draft.before.get('service-intentions', service))?.sources.filter(isOwn) ?? []
  draft.set({ ...entry, sources: entry.sources.flatMap(each => (isOwn(each) ? stored : each)) })
  return true
}

/**
 * Undoes what lets the call through in the peer's own entry. That entry cannot except a call, so a wildcard that covers it gives way to the
 * stored imports that the wildcard covers. Returns false if only the entry `*` allows the call.
 */
function omitImport(draft: Draft, { service, peer, caller }: PeerCall): boolean {
  const [stored, entry] = [draft.before.get('imported-services', peer), draft.get('imported-services', peer)]
  if (!entry) {
    if (draft.get('imported-services', '*')) return false
    // Without an entry, every call would pass. The imports from all peers end for the peers that have an entry of their own.
    const { allPeers = [], ...kept } = (stored ?? draft.before.get('imported-services', '*'))!
    draft.set({ ...kept, services: allPeers.reduce((items, each) => withImport(items, each.name, each), kept.services) })
    return true
  }
  const allows = (item: ImportedService) => coversCall(item, caller, service)
  const edit = (items: ImportedService[] = [], former: ImportedService[] = []) => {
    const isAllowing = (name: string) => name === caller || name === '*'
    const rest = items.flatMap(item => {
      if (!allows(item)) return item
      const callers = item.callers.filter(each => !isAllowing(each))
      return callers.length > 0 || item.hosts ? { ...item, callers } : []
    })
    return former.reduce((all, { name, callers: listed }) => {
      const callers = listed.filter(each => items.some(item => allows(item) && coversCall(item, each, name)))
      return callers.length > 0 ? withImport(all, name, { callers }) : all
    }, rest)
  }
  if (![...entry.services, ...(entry.allPeers ?? [])].some(allows)) return false
  draft.set({ ...entry, services: edit(entry.services, stored?.services), allPeers: edit(entry.allPeers, stored?.allPeers) })
  return true
}

/** Leaves out the exports that would return without a caller, and would show the service's instances to the peer. */
function omitUnusedExports(draft: Draft, calls: readonly PeerCall[]): void {
  const after = withChanges(draft.before, draft.changes)
  const access = new PartnerAccess(routedEntries(after.get, after))
  const exportsIn = ({ get }: Pick<Entries, 'get'>) => get('exported-services', after.partition)
  for (const { kind, service, peer } of calls) {
    const isNew = !isExportedToPeer(exportsIn(draft.before), service, peer) && isExportedToPeer(exportsIn(draft), service, peer)
    if (kind === 'share' && isNew && !access.ofOrigin({ peer }, service).some(passesAnywhere))
      draft.set(withoutExport(exportsIn(draft)!, service, peer))
  }
}

function deny(draft: Draft, { kind, service, peer, caller }: PeerCall): void {
  if (kind === 'share') return putSources(draft, service, [revocationOf({ name: caller, peer })])
  const common = draft.get('imported-services', '*')!
  draft.set({ ...common, exceptions: [...(common.exceptions ?? []), { peer, name: service, callers: [caller] }] })
}

/** Limited, because all warnings for a write are sent in one HTTP header. */
const maxNotes = 5

export function closedCallText({ kind, service, peer, partition, caller }: ClosedCall): string {
  return kind === 'import'
    ? `the import of ${service}@${peer} for ${caller}`
    : `${serviceText(service)} for ${callerText({ name: caller, peer, partition })}`
}

/** Returns the command that lifts the revocation, with `flags`. `own` is the partition of the entries. */
export function liftCommand({ kind, service, peer, partition, caller }: ClosedCall, own: string, flags: string[] = []): AdviceText {
  if (kind === 'import') return isthmus`import ${`${service}@${peer}`} --for ${caller} ${peer === '*' ? ['--all-peers', ...flags] : flags}`
  return isthmus`unshare ${service} --with ${peer ? `${caller}@${peer}` : `${partition ?? own}/${caller}`} --lift ${flags}`
}

export function keptClosedNotes(calls: readonly ClosedCall[], partition: string): AdviceText[] {
  const notes = calls
    .slice(0, maxNotes)
    .map(call => advised`${closedCallText(call)} was revoked, and stays closed; to lift that, first run: ${liftCommand(call, partition)}`)
  return calls.length > maxNotes ? [...notes, `${calls.length - maxNotes} more revoked calls stay closed`] : notes
}
