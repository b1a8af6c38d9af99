/**
 * Plans a transaction against the in-memory copy of the store (the mirror): its changes, and the floors that they raise (see `FloorRule`).
 * The mirror may be stale, so each record that the plan depends on becomes a condition (a guard), in addition to the caller's conditions.
 * If a guard fails in etcd, the transaction is planned again.
 */
import { Floors } from '../floors.ts'
import type { Compare, CompareRange, FloorRule, Op, Txn } from '../store.ts'
import { leaseEnded } from '../txn-limits.ts'
import { Footprint } from './footprint.ts'
import type { Mirror } from './mirror.ts'

/** A record that must be absent (0) or have this revision. */
export type Guard = Compare
/** The condition that no record under `prefix` was written after `notAfter`, the revision of the mirror. With 0, no record may exist. */
export interface PrefixGuard {
  prefix: string
  notAfter: number
}

export type Change =
  | { kind: 'put'; key: string; value: Uint8Array; lease: string | undefined }
  | { kind: 'delete'; key: string }
  | { kind: 'delete-prefix'; prefix: string }

export interface Plan {
  compare: readonly (Compare | CompareRange)[]
  guards: Guard[]
  prefixGuards: PrefixGuard[]
  changes: Change[]
  /** Keys of floors to put, beside the changes. */
  floors: string[]
  footprint: Footprint
}

export interface Planner {
  mirror: Mirror
  /** The revision of the mirror. */
  revision: number
  floors: FloorRule | undefined
}

const maxKeyGuards = 16

export function planTxn(txn: Txn, { mirror, revision, floors: rule }: Planner): Plan {
  const footprint = new Footprint()
  const guards = new Map<string, number>()
  const prefixGuards: PrefixGuard[] = []
  const changes: Change[] = []
  /** Values that the transaction has changed so far. */
  const changed = new Map<string, Uint8Array | undefined>()
  /** Deleted prefixes whose keys are not listed in `changed`. */
  const cleared: string[] = []
  const isChanged = (key: string): boolean =>
    changed.has(key) || (cleared.some(prefix => key.startsWith(prefix)) && mirror.get(key) !== undefined)
  const guard = (key: string): void => {
    if (!guards.has(key)) guards.set(key, mirror.get(key)?.modRevision ?? 0)
  }
  const floors = new Floors(rule, key => {
    if (isChanged(key)) return changed.get(key)
    guard(key)
    return mirror.get(key)?.value
  })
  const remove = (key: string, before: Uint8Array): void => {
    if (isChanged(key)) return
    floors.note(key, before, undefined)
    changed.set(key, undefined)
  }
  const apply = (op: Op): void => {
    if (op.op === 'put') {
      if (rule) guard(op.key)
      floors.note(op.key, mirror.get(op.key)?.value, op.value)
      changed.set(op.key, op.value)
      if (op.lease !== undefined && !/^[\da-f]{1,16}$/.test(op.lease)) throw leaseEnded(op.lease)
      changes.push({ kind: 'put', key: op.key, value: op.value, lease: op.lease })
    } else if (op.op === 'delete') {
      const before = mirror.get(op.key)
      if (rule || !before) guard(op.key)
      if (!before) return
      remove(op.key, before.value)
      changes.push({ kind: 'delete', key: op.key })
    } else {
      const [first] = mirror.under(op.prefix)
      footprint.writeSpan({ from: op.prefix })
      if (!first) {
        prefixGuards.push({ prefix: op.prefix, notAfter: 0 })
        return
      }
      if (rule?.raisedByPrefix(op.prefix)) {
        // The floors that this deletion raises depend only on whether the prefix has any key, so one key is enough as a guard.
        guard(first.key)
        for (const { key, value } of mirror.under(op.prefix)) {
          if (isChanged(key)) continue
          floors.within(op.prefix, () => remove(key, value))
          break
        }
        cleared.push(op.prefix)
      } else if (rule) {
        const before = [...mirror.under(op.prefix)]
        prefixGuards.push({ prefix: op.prefix, notAfter: revision })
        // A range condition does not detect deletions, so also guard the first `maxKeyGuards` keys. If a later key was just deleted, its
        // floor is raised needlessly, which is harmless.
        for (const { key } of before.slice(0, maxKeyGuards)) guard(key)
        for (const { key, value } of before) remove(key, value)
      }
      changes.push({ kind: 'delete-prefix', prefix: op.prefix })
    }
  }
  txn.ops.forEach(apply)
  const raised = new Set(floors.raised(txn.ops))

  for (const each of txn.compare ?? []) {
    if ('from' in each) footprint.readSpan({ from: each.from, to: each.to })
    else {
      footprint.read(each.key)
      // Omit a guard that duplicates the caller's condition.
      if (guards.get(each.key) === each.modRevision) guards.delete(each.key)
    }
  }
  for (const key of guards.keys()) footprint.read(key)
  for (const key of raised) footprint.raise(key)
  for (const each of changes) if (each.kind !== 'delete-prefix') footprint.write(each.key)
  return {
    compare: txn.compare ?? [],
    guards: [...guards].map(([key, modRevision]) => ({ key, modRevision })),
    prefixGuards,
    // etcd refuses a key that is both put and deleted in one transaction. Only floors can be both here, and the put wins.
    changes: raised.size === 0 ? changes : changes.filter(each => each.kind !== 'delete' || !raised.has(each.key)),
    floors: [...raised],
    footprint,
  }
}

/**
 * True if a condition is false and will stay false, because revisions only grow. A condition that a key is absent does not count: the
 * record may already be gone in etcd.
 */
export function neverHolds({ compare = [] }: Txn, { mirror, revision }: Planner): boolean {
  return compare.some(
    each =>
      !('from' in each) &&
      each.modRevision !== 0 &&
      each.modRevision <= revision &&
      (mirror.get(each.key)?.modRevision ?? 0) !== each.modRevision,
  )
}

/** True if the caller's conditions hold in the mirror. */
export function holds({ compare = [] }: Txn, mirror: Mirror): boolean {
  return compare.every(each => {
    if (!('from' in each)) return (mirror.get(each.key)?.modRevision ?? 0) === each.modRevision
    for (const { modRevision } of mirror.between(each.from, each.to)) if (modRevision > each.notAfter) return false
    return true
  })
}
