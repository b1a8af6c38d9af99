/**
 * Enforces revocations while servers of release 0.6.0 share the store. They derive no denials, so until the migration, a revocation is
 * stored in their form: as marks, and as a denial wherever the entries would allow the call. A change that would reopen a revoked call
 * without such a denial is refused. So are names with ports, which those servers would not send to their proxies.
 */
import { MeshError } from '../../../../lib/errors.ts'
import { advised } from '../../../../lib/text/advice.ts'
import { type Change, entriesIn, withChanges } from '../../../../mesh/access/entry-changes.ts'
import { type HistoryEvent, historyId } from '../../../../mesh/apply/history.ts'
import { originKey, originOfKey } from '../../../../mesh/authorization/effective-access.ts'
import { withDenied } from '../../../../mesh/access/unshare.ts'
import { importedHosts } from '../../../../mesh/authorization/imports.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { ServiceIntentions } from '../../../../mesh/config/intention-entry.ts'
import { olderRevocations } from '../../../../mesh/access/older-revocations.ts'
import { type Call, callKey, commonCalls } from '../../../../mesh/revocation/revocation.ts'
import { callText, liftCommand } from '../../../../mesh/access/revocation-text.ts'
import { Revocations } from '../../../../mesh/revocation/revocations.ts'
import { WrittenAccess } from '../../../../mesh/access/written-access.ts'
import { asWritten } from '../../../../mesh/sharing/group-expansion.ts'
import type { StoredSource } from '../../../../mesh/sharing/share-state.ts'
import { entryKey } from '../../../../mesh/validation/entry-set.ts'
import type { CompareRange } from '../../store/store.ts'
import { noEntryChanged, noHistoryWritten } from '../conditions.ts'
import type { Tables } from '../tables/tables.ts'
import { entrySetOf } from './changed-tables.ts'

/** Create one for each attempt of a commit. */
export class OlderServers {
  readonly revocations: Revocations
  /** The conditions under which the answers hold. */
  readonly ranges: CompareRange[]
  readonly #entries

  constructor(tables: Tables, datacenter: string) {
    this.#entries = entriesIn(entrySetOf(tables), datacenter)
    this.revocations = new Revocations(olderRevocations(this.#entries, [...tables.histories.values()]))
    this.ranges = [...noEntryChanged(tables.revision), noHistoryWritten(tables.revision)]
  }

  /** Throws if the older servers would not enforce the result of these changes. */
  demandEnforced(changes: readonly Change[], revocations = this.revocations): void {
    if (changes.some(each => each.entry && hasPorts(each.entry)))
      throw new MeshError(
        'conflict',
        'Nothing was changed: names with ports need every server upgraded from release 0.6.0. Upgrade them first.',
      )
    const [call] = [...this.#forgotten(changes, revocations), ...this.#reopened(changes, revocations)]
    if (!call) return
    throw new MeshError(
      'conflict',
      advised`Nothing was changed: this would reopen ${callText(call)}, which was revoked, while servers of release 0.6.0 may still run. Upgrade them first, or lift the revocation: ${liftCommand(call, this.#entries.partition)}`,
    )
  }

  /** Returns what a command stores for the `next` revocations: its changes with the denials, and the events that write the marks. */
  storedForm(changes: readonly Change[], next: Revocations, lifts: readonly Call[]): { changes: Change[]; events: HistoryEvent[] } {
    const stored = new Set(this.revocations.all.map(callKey))
    const added = next.changesSince(this.revocations).added.filter(each => !stored.has(callKey(each)))
    const all = new Map(changes.map(each => [entryKey(each), each]))
    const deny = (calls: readonly Call[]) => {
      const { get } = withChanges(this.#entries, [...all.values()])
      for (const [name, own] of Map.groupBy(calls, each => each.service)) {
        const kind = 'service-intentions'
        const entry = asWritten(get(kind, name)) ?? ServiceIntentions.parse({ kind, name })
        const denied = withDenied(
          entry,
          own.map(each => ({ ...originOfKey(each.peer), name: each.caller })),
        )
        const sources = denied.sources.map(({ ignoresAudit, ...source }: StoredSource) => ({
          ...source,
          ...(ignoresAudit && { isRevoked: true }),
        }))
        all.set(entryKey({ kind, name }), { kind, name, entry: { ...denied, sources } })
      }
    }
    deny(added.filter(each => each.isOverriding))
    deny([...this.#reopened([...all.values()], next)].filter(each => each.kind === 'share'))
    this.demandEnforced([...all.values()], next)
    const open = [
      ...added.flatMap(({ kind, except = [] }) => except.map(each => ({ ...each, kind }))),
      ...[...lifts, ...this.revocations.all].filter(each => this.revocations.closing(each) && !next.closing(each)),
    ]
    const marks = (calls: readonly Call[], isRevoked: boolean) =>
      calls
        .filter(each => originOfKey(each.peer).peer)
        .map(({ kind, service, peer, caller }): HistoryEvent => ({ kind: 'marked', id: historyId(kind, service, peer), caller, isRevoked }))
    // The most specific mark applies, so a lifted wildcard would also lift the revocations that it overlaps.
    const overlapped = open.flatMap(call =>
      next
        .ofPeer(call.kind, call.peer)
        .flatMap(each => commonCalls(call, each) ?? [])
        .map(each => ({ ...each, kind: call.kind })),
    )
    const excepted = this.revocations.all.flatMap(({ kind, except = [] }) => except.map(each => ({ ...each, kind })))
    return {
      changes: [...all.values()],
      events: [...marks(open, false), ...marks([...added, ...[...overlapped, ...excepted].filter(each => next.closing(each))], true)],
    }
  }

  /** A caller of this cluster has no mark, so its denial is the only record of its revocation, even while no other rule admits it. */
  #forgotten(changes: readonly Change[], revocations: Revocations): Call[] {
    const { get } = withChanges(this.#entries, changes)
    const isStored = ({ service, peer, caller }: Call) =>
      asWritten(get('service-intentions', service))?.sources.some(
        (each: StoredSource) => each.isRevoked && each.name === caller && originKey(each) === peer,
      )
    return this.revocations.all.filter(
      each => each.isOverriding && !originOfKey(each.peer).peer && revocations.closing(each) && !isStored(each),
    )
  }

  #reopened(changes: readonly Change[], revocations: Revocations): Iterable<Call> {
    return new WrittenAccess(withChanges(this.#entries, changes), { defaultAction: 'allow' }).revokedGrants(revocations)
  }
}

function hasPorts(entry: ConfigEntry): boolean {
  if (entry.kind === 'service-defaults') return Boolean(entry.virtualPorts?.length)
  return entry.kind === 'imported-services' && importedHosts([entry]).some(each => each.port !== undefined)
}
