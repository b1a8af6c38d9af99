/**
 * Makes one write: computes it from the in-memory tables, commits it on the condition that the data it was computed from is unchanged, and
 * computes it again after a conflict. Resolves when the write is durable and in this process's tables.
 */
import { MeshError } from '../../../lib/errors.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import { encodeCached } from '../../../lib/collections/block-cache.ts'
import { nextVersion } from '../../../lib/collections/json-versions.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import type { Compare, CompareRange, Op, Store } from '../store/store.ts'
import { withinLimit } from './conditions.ts'
import { rememberRecord } from '../store/large-records.ts'
import type { Tables } from './tables/tables.ts'
import { WriteGate } from './write-gate.ts'

const minAttempts = 20
const maxRetryMs = 30_000
/** After this many conflicts, a write runs while all other writes of this process wait. */
const attemptsBeside = 4

/**
 * Locks, keyed by the first record that a write depends on. After a conflict, a write retries under that record's lock, and later writes of
 * the record queue behind it. Without the lock, many writers of one record would conflict again and again.
 */
const contended = new WeakMap<Tables, KeyedMutex>()
const gates = new WeakMap<Tables, WriteGate>()

/** The outcome of a write: `result`, and the transaction that it needs, if any. */
export type Proposal<T> = { result: T; ops?: Op[]; compare?: Compare[]; ranges?: CompareRange[] }

export async function commit<T>(store: Store, tables: Tables, propose: () => Proposal<T>): Promise<T> {
  return (await commitAt(store, tables, propose)).result
}

/** Like `commit`, but also returns the revision of the write, or the revision of the tables if nothing was written. */
export async function commitAt<T>(store: Store, tables: Tables, propose: () => Proposal<T>): Promise<{ result: T; revision: number }> {
  let gate = gates.get(tables)
  if (!gate) gates.set(tables, (gate = new WriteGate()))
  while (gate.opened) await gate.opened
  const first = proposed(tables, propose)
  const proposal = first instanceof Promise ? await first : first
  let locks = contended.get(tables)
  if (!locks) contended.set(tables, (locks = new KeyedMutex()))
  const record = proposal.compare?.[0]?.key ?? ''
  const writes = (proposal.ops ?? []).length > 0
  const done = writes && locks.isLocked(record) ? undefined : await gate.run(() => attempt(store, tables, proposal))
  if (done) return done
  const again = () => attempt(store, tables, propose())
  return locks.run(record, () =>
    retryConflicts(tables, async tried => {
      while (gate.opened) await gate.opened
      return tried < attemptsBeside ? gate.run(again) : gate.alone(again)
    }),
  )
}

/**
 * Repeats a write until it returns a result; undefined means a conflict. Locks order only the writes of one server, so a write can lose to
 * each write that another server has queued. After `minAttempts`, it therefore continues while other writes succeed, for up to `maxRetryMs`.
 */
export async function retryConflicts<T>(tables: Tables, write: (tried: number) => Promise<T | undefined>): Promise<T> {
  const endMs = performance.now() + maxRetryMs
  for (let tried = 0, revision = 0; tried < minAttempts || (tables.revision > revision && performance.now() < endMs); tried += 1) {
    revision = tables.revision
    const result = await write(tried)
    if (result !== undefined) return result
  }
  throw new MeshError('conflict', 'the write conflicted with too many concurrent writes of the same records; try again')
}

/**
 * Calls `propose`. If it throws a `MeshError` or returns no operations, no transaction verifies that result, although the in-memory tables
 * may lack another server's write. So in those cases `propose` is called again once the tables have caught up with the store.
 */
function proposed<T>(tables: Tables, propose: () => Proposal<T>): Proposal<T> | Promise<Proposal<T>> {
  let found: Proposal<T> | undefined
  let refusal: unknown
  try {
    found = propose()
    if (found.ops?.length) return found
  } catch (error) {
    refusal = error
  }
  const caughtUp = found || refusal instanceof MeshError ? tables.catchUp() : undefined
  if (caughtUp) return caughtUp.then(propose)
  if (found) return found
  throw refusal
}

/** Tries to commit a proposal once. Returns undefined after a conflict. */
async function attempt<T>(
  store: Store,
  tables: Tables,
  { result, ops, compare, ranges = [] }: Proposal<T>,
): Promise<{ result: T; revision: number } | undefined> {
  if (!ops || ops.length === 0) return { result, revision: tables.revision }
  const { ok, revision } = await store.txn({ compare: [...withinLimit(compare ?? [], tables.revision), ...ranges], ops })
  await tables.reached(revision)
  if (ok && !merging.has(tables)) void mergeFloors(store, tables)
  return ok ? { result, revision } : undefined
}

const merging = new WeakSet<Tables>()

/**
 * Limits the number of floors (stored revisions of deletions) by merging them. Floors that cannot be merged now are merged after a later
 * write.
 */
async function mergeFloors(store: Store, tables: Tables): Promise<void> {
  const parts = tables.surplusFloors()
  if (parts.length === 0) return
  merging.add(tables)
  try {
    for (const part of parts) await tables.reached((await store.txn(part)).revision)
  } catch {
    // The next write reports what is wrong with the store.
  } finally {
    merging.delete(tables)
  }
}

const encoder = new TextEncoder()

/** Returns the operation that stores a record without `createIndex` and `modifyIndex`, which the store's revisions supply. */
export function putRecord(key: string, record: object): Op {
  return { op: 'put', key, value: encoder.encode(JSON.stringify(bare(record))) }
}

/** Like `putRecord`, for a record that may be large and mostly equal to its stored version `before`. */
export function putNextVersion(key: string, before: object | undefined, record: object): Op {
  const next = nextVersion(before, bare(record))
  const value = encodeCached(next)
  rememberRecord(value, next)
  return { op: 'put', key, value }
}

/** True if storing `next` would change nothing. */
export function isSameRecord(current: object | undefined, next: object): boolean {
  return current !== undefined && isSameJson(current, next, uncompared)
}

/** `hasNewTerms` is a mark on intentions of data format 11, which nothing reads. `earlierExports` is added with each write. */
const uncompared = new Set(['createIndex', 'modifyIndex', 'hasNewTerms', 'earlierExports'])

function bare(record: object): object {
  if (!('createIndex' in record) && !('modifyIndex' in record)) return record
  const { createIndex: _created, modifyIndex: _modified, ...rest } = record as Record<string, unknown>
  return rest
}

/** The condition that a record is unchanged since it was read, or, for undefined, that it still does not exist. */
export function unchanged(key: string, record: { modifyIndex: number } | undefined): Compare {
  return { key, modRevision: record?.modifyIndex ?? 0 }
}
