/**
 * The interface of the store: a durable key-value map with revisions, ordered prefixes, compare-and-set transactions and watches from a
 * revision. Its engines are LMDB (embedded) and etcd; the same limits and one compliance suite apply to both. The store holds all state of
 * the control plane, and the in-memory tables of agent/state/catalog are an index of it.
 */

export interface Entry {
  key: string
  value: Uint8Array
  /** Revisions at which the key was created and last changed. */
  createRevision: number
  modRevision: number
}

/** A condition on a key. `modRevision` 0 means that the key must not exist. */
export interface Compare {
  key: string
  modRevision: number
}

/**
 * A condition on all keys from `from` to `to`, both included, in byte order: none was written after the revision `notAfter`. The condition
 * does not detect deletions. A transaction that needs more than `maxCompares` conditions on keys uses ranges instead, and detects deletions
 * with further conditions on floors (see `FloorRule`).
 */
export interface CompareRange {
  from: string
  to: string
  notAfter: number
}

export type Op =
  | { op: 'put'; key: string; value: Uint8Array; lease?: string }
  | { op: 'delete'; key: string }
  | { op: 'delete-prefix'; prefix: string }

export type KeyOp = Exclude<Op, { op: 'delete-prefix' }>

export interface Txn {
  /** Conditions that must all hold; otherwise nothing is written. An early write cannot have range conditions. */
  compare?: readonly (Compare | CompareRange)[]
  /** A key must not be put twice, or put and deleted (`bad-request`). A put with an expired lease fails with `not-found`. */
  ops: Op[]
  /**
   * Makes this an early write, for data that can be fetched again: watches may see it before it is durable, and a crash may undo it. The
   * promise still resolves only once the write is durable. If it fails, watches get `onCompacted` and list again. Indexes never decrease.
   */
  early?: boolean
  /** The write, and all later ones, get a revision greater than this one. Use it for data from a store whose revisions were higher. */
  after?: number
  /** True if the write is part of a restore, which the audit log records as a whole. */
  isRestore?: boolean
}

/** A value before and after a write; undefined where there is none. */
export interface ValueChange {
  key: string
  before: Uint8Array | undefined
  after: Uint8Array | undefined
}

/**
 * A floor stores the revision of a deletion. The index of a blocking query is the newest revision among the entries and floors that it
 * covers, so the index does not decrease when an entry is deleted. It is an entry `floor/NAME` with the value `{}`; only its revision
 * matters. The engine raises a floor by putting it in the transaction that made the change.
 */
export interface FloorRule {
  /**
   * Returns the floors that a change raises. `read` returns other values as the transaction has left them so far. (An engine that cannot
   * read inside a transaction reads beforehand, and makes the transaction conditional on what it read.)
   */
  raisedBy(change: ValueChange, read: (key: string) => Uint8Array | undefined): readonly string[]
  /** Returns the floors that the deletion of a non-empty prefix raises. If it returns undefined, `raisedBy` is called for each key. */
  raisedByPrefix(prefix: string): readonly string[] | undefined
}

export const floorPrefix = 'floor/'
/** The floor that the engine raises when a crash or a failure may have undone early writes that readers have seen. */
export const earlyFloor = 'early'
/**
 * The floor that applies to every query. It is raised when indexes must continue above earlier ones: when data without floors are migrated,
 * after a restore from another store's backup, and after a restore of etcd itself.
 */
export const baseFloor = 'all'
export const floorValue: Uint8Array = new TextEncoder().encode('{}')

/**
 * `revision` is the revision of the write, or the current one if a comparison failed. A transaction that changes nothing creates no
 * revision; a put always counts as a change.
 */
export interface TxnResult {
  ok: boolean
  revision: number
}

/** One change. For a deletion, `value` is null and `createRevision` 0. */
export interface WatchEvent {
  key: string
  value: Uint8Array | null
  createRevision: number
  modRevision: number
}

export interface WatchBatch {
  /** All events of this revision that the watch covers, in key order. */
  revision: number
  events: WatchEvent[]
  /** A hint that engines and layers may omit: prefixes whose many keys were all deleted. `events` has each of those deletions, too. */
  deletedPrefixes?: readonly string[]
}

export interface WatchHandler {
  /** Revisions arrive in order and once, and before this process acknowledges the write that made them. */
  onBatch(batch: WatchBatch): void
  /** The requested history is gone, or early writes were rolled back: list again, and watch from the revision of that list. */
  onCompacted(revision: number): void
}

export interface Watch {
  close(): void
}

export interface Lease {
  readonly id: string
  /** Extends the lease by its time-to-live; false if it has already ended. */
  renew(): Promise<boolean>
  revoke(): Promise<void>
}

/**
 * Limits of every engine; a larger write fails with `too-large`. `maxOps` allows for the 128 operations that a client may send in one
 * transaction, each of which writes several records. Writers of many independent records should put `batchOps` of them into a transaction,
 * so that other writes do not wait long.
 *
 * etcd accepts 128 comparisons or operations along each path of nested transactions. With `maxCompares` in the outer transaction, `maxOps`
 * operations still fit into nested ones.
 */
export const storeLimits = { maxOps: 2048, maxCompares: 104, batchOps: 128, maxTxnBytes: 1024 * 1024, maxKeyBytes: 1900 } as const

/** A member of a distributed engine, such as etcd. A majority of the members must be healthy. */
export interface StoreMember {
  name: string
  /** The member's client address, `host:port`. */
  address: string
  /** True if the member responds, votes, and has no `problem`. */
  isHealthy: boolean
  /** Why the member blocks all writes, in a few words. */
  problem?: string
  /** Why the member does not respond, if that is known. */
  reason?: string
  /** Set if another cluster responds at this address. `unlisted`: it is only a configured endpoint, and does not count toward the quorum. */
  stray?: 'member' | 'unlisted'
  /** True if the engine's history keeps growing, and this server is not allowed to compact it. */
  needsCompaction?: boolean
}

export interface Store {
  /** The newest revision that this process has seen. A new store starts at 1. */
  readonly revision: number
  /** The entry is never newer than `revision`. */
  get(key: string): Promise<Entry | undefined>
  /** All entries under a prefix, in byte order of their keys, as of one revision. Do not change their values: an engine may share them. */
  list(prefix: string): Promise<{ entries: Entry[]; revision: number }>
  /** Resolves once the write is durable (fdatasync). Watches see it only then, except for `early` writes. */
  txn(txn: Txn): Promise<TxnResult>
  /** Reports every change under `prefix` with a revision greater than `afterRevision`. */
  watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch
  lease(ttlMs: number): Promise<Lease>
  /**
   * Resolves once this process has seen every write that any server of a shared engine acknowledged before the call. Fails with
   * `unavailable` while the engine does not respond. Returns undefined if there is nothing to wait for.
   */
  catchUp(): Promise<void> | undefined
  /** Milliseconds since the engine last confirmed that this process sees all writes; 0 for an engine within this process. */
  readonly lagMs: number
  /** How often this process has seen the engine return to an earlier state. It rises before the watches report the gap. */
  readonly rollbacks?: number | undefined
  /** Why the store cannot write or confirm reads although it responds, and what the operator must do. */
  readonly problem?: string | undefined
  /**
   * Lists the members of a distributed engine, for operators; this may take a second. Fails with `unavailable` if no member responds. For
   * an embedded engine, the method is absent or returns undefined.
   */
  members?(): Promise<StoreMember[]> | undefined
  close(): Promise<void>
}
