/**
 * Writes the rows of LMDB's tables, and updates the sum of their checksums in the same transaction. The checksum of a record reveals that
 * it was altered; the sum reveals a row that vanished, reappeared or has an earlier value. Every write must go through this class, between
 * `begin` and `finish`.
 */
import type { Database } from 'lmdb'
import { Damage } from './damage.ts'
import {
  checksumOf,
  decodeFormerRecord,
  decodeRecord,
  encodeFormerRecord,
  encodeRecord,
  type CheckedRecord,
  type StoredRecord,
} from './record.ts'

export type Table = Database<Buffer, Buffer>

export interface Tables {
  /** key -> record. */
  entries: Table
  /** The keys of `metaKeys`. */
  meta: Table
  /** lease id -> LeaseRecord as JSON. */
  leases: Table
  /** lease id, NUL, key -> empty: the keys attached to a lease. */
  leased: Table
}

/** The rows of these tables have no checksum of their own. Only the sum in `Summary` protects them. */
export const plainTables = ['meta', 'leases', 'leased'] as const
type PlainTable = (typeof plainTables)[number]

/** Keys of the table `meta`. All values except `summary` are decimal text. */
export const metaKeys = {
  /** The revision of the last commit, only in formats before 6. */
  revision: Buffer.from('revision'),
  /** The highest revision that readers may have seen without it being on disk. */
  shown: Buffer.from('shown'),
  format: Buffer.from('format'),
  /** A `Summary`; absent in formats before 6. */
  summary: Buffer.from('summary'),
} as const

/** Everything that each commit updates. It is packed into one row, because a call into LMDB costs more than a checksum. */
export interface Summary {
  revision: number
  /** The number of commits. Unlike the transaction id of LMDB, it continues in a copy of the store. */
  commits: number
  /** The sum of the checksums of all other rows, modulo 2^32. */
  sum: number
}

const summaryBytes = 16
/** The revision, modulo this prime, is added to the stored sum, so that a change of any of its bits is detected. */
const prime = 4_294_967_291

export function decodeSummary(bytes: Buffer): Summary {
  if (bytes.length !== summaryBytes) throw new Damage('the sum of its checksums is unreadable')
  const revision = bytes.readUIntBE(0, 6)
  return { revision, commits: bytes.readUIntBE(6, 6), sum: (bytes.readUInt32BE(12) - (revision % prime)) >>> 0 }
}

export class Rows {
  readonly #tables: Tables
  #hasChecksums: boolean
  /** The change of the sum in the open transaction; undefined while it has written nothing. */
  #change: number | undefined
  /** The summary at the start of the open transaction. */
  #before: Summary | undefined

  constructor(tables: Tables) {
    this.#tables = tables
    this.#hasChecksums = this.summary() !== undefined
  }

  /** Undefined for data without checksums. */
  summary(): Summary | undefined {
    const bytes = this.#tables.meta.get(metaKeys.summary)
    return bytes && decodeSummary(bytes)
  }

  /** The revision of the last commit. */
  revision(): number {
    return this.summary()?.revision ?? Number(this.#tables.meta.get(metaKeys.revision)?.toString() ?? 1)
  }

  decode(key: Buffer, bytes: Buffer): CheckedRecord {
    return this.#hasChecksums ? decodeRecord(key, bytes) : decodeFormerRecord(bytes)
  }

  record(key: Buffer): CheckedRecord | undefined {
    const bytes = this.#tables.entries.get(key)
    return bytes && this.decode(key, bytes)
  }

  /** Call this at the start of a transaction. Returns the revision of the last commit. */
  begin(): number {
    this.#change = undefined
    this.#before = this.summary()
    if (this.#hasChecksums && !this.#before) throw new Damage('the sum of its checksums is gone')
    return this.#before?.revision ?? this.revision()
  }

  /** `before` must be the record that the key has now. */
  putRecord(key: Buffer, record: StoredRecord, before: CheckedRecord | undefined): void {
    const bytes = this.#hasChecksums ? encodeRecord(key, record) : encodeFormerRecord(record)
    this.#tables.entries.putSync(key, bytes)
    this.#add(bytes.readUInt32BE(0) - (before?.checksum ?? 0))
  }

  removeRecord(key: Buffer, before: CheckedRecord): void {
    this.#tables.entries.removeSync(key)
    this.#add(-before.checksum)
  }

  /** Removes the row if `value` is undefined. */
  set(name: PlainTable, key: Buffer, value: Buffer | undefined): void {
    const table = this.#tables[name]
    const before = table.get(key)
    if (value) table.putSync(key, value)
    else table.removeSync(key)
    this.#add((value ? checksumOf(key, value) : 0) - (before ? checksumOf(key, before) : 0))
  }

  /**
   * Writes the summary, and returns the number of this commit; undefined if nothing was written. Without `revision`, the revision stays the
   * same.
   */
  finish(revision?: number): number | undefined {
    const before = this.#before
    if (!before || (this.#change === undefined && revision === undefined)) return undefined
    const [next, commits] = [revision ?? before.revision, before.commits + 1]
    const bytes = Buffer.allocUnsafe(summaryBytes)
    bytes.writeUIntBE(next, 0, 6)
    bytes.writeUIntBE(commits, 6, 6)
    bytes.writeUInt32BE((before.sum + (this.#change ?? 0) + (next % prime)) >>> 0, 12)
    this.#tables.meta.putSync(metaKeys.summary, bytes)
    return commits
  }

  /**
   * Adds checksums to data that have none, or to an empty store. Call it first in a transaction. For a copy of a store, pass the summary of
   * the `original`, so that its revision and commit count continue.
   */
  addChecksums(original?: Summary): void {
    const { entries, meta } = this.#tables
    this.#before = { revision: original?.revision ?? this.revision(), commits: original?.commits ?? 0, sum: 0 }
    this.#hasChecksums = true
    this.#change = 0
    meta.removeSync(metaKeys.revision)
    for (const name of plainTables) for (const { key, value } of this.#tables[name].getRange({})) this.#add(checksumOf(key, value))
    // Collect the keys first: a cursor must not read pages that change.
    for (const key of Array.from(entries.getKeys({}), each => Buffer.from(each)))
      this.putRecord(key, decodeFormerRecord(entries.get(key)!), undefined)
  }

  #add(change: number): void {
    this.#change = ((this.#change ?? 0) + change) | 0
  }
}
