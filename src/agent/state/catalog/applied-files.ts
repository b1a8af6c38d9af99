/** Stores the records of `isthmus apply`. None can be deleted, because a revoked share would then count as new. */
import { MeshError } from '../../../lib/errors.ts'
import { Applied, type AppliedEntry } from '../../../mesh/apply/applied-files.ts'
import { parseRecord } from '../store/large-records.ts'
import type { ReportedEvent } from '../../../mesh/apply/history.ts'
import { commit, putRecord } from './commit.ts'
import { historyWrites } from './history-writes.ts'
import { keys } from './keys.ts'
import type { Alongside } from './pending-changes.ts'
import type { Op, Store } from '../store/store.ts'
import type { Tables } from './tables/tables.ts'

export class AppliedFiles {
  readonly #store: Store
  readonly #tables: Tables

  constructor(store: Store, tables: Tables) {
    this.#tables = tables
    this.#store = store
  }

  async list(): Promise<AppliedEntry[]> {
    const { entries } = await this.#store.list(keys.appliedFile(''))
    return entries.map(({ value, modRevision }) => {
      const { node, applied } = parseRecord(value) as AppliedEntry
      // A record of format 8 lacks the later fields.
      return { node, applied: { ...Applied.parse({}), ...applied }, index: modRevision, isRemoved: !this.#tables.node(node).value }
    })
  }

  /** Stores the events that a run has reported. */
  async remember(events: readonly ReportedEvent[]): Promise<void> {
    const isComplete = await commit(this.#store, this.#tables, () => {
      const { isComplete: result, ...writes } = historyWrites(events, this.#tables)
      return { result, ...writes }
    })
    if (!isComplete) await this.remember(events)
  }

  /** Returns a number that rises with every change of a history, and with every restore. It is 0 during a restore. */
  async version(): Promise<number> {
    const { index } = this.#tables.histories
    return (await this.#store.get(keys.restore())) ? 0 : index
  }

  /** Returns the new index. */
  async write(entry: AppliedEntry): Promise<number> {
    const result = await this.#store.txn(writeOf(entry))
    if (!result.ok) throw conflict()
    return result.revision
  }

  /** Like `write`, in the transaction of another change. `change` must commit what it is given. */
  async writeWith<T>(entry: AppliedEntry, change: (alongside: Alongside) => Promise<T>): Promise<{ index: number; result: T }> {
    const alongside = writeOf(entry)
    const result = await change(alongside)
    const { key, value } = alongside.ops[0] as Extract<Op, { op: 'put' }>
    const stored = await this.#store.get(key)
    // A run whose lease another process has ended meanwhile must not get an index with which it could go on.
    if (!stored || Buffer.compare(stored.value, value) !== 0) throw conflict()
    return { index: stored.modRevision, result }
  }
}

function writeOf({ node, applied, index }: AppliedEntry): Alongside {
  const key = keys.appliedFile(node)
  return { compare: [{ key, modRevision: index }], ops: [putRecord(key, { node, applied })] }
}

function conflict(): MeshError {
  return new MeshError('conflict', 'Another process applies the file. Repeat this command.')
}
