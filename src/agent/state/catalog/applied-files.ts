/** Stores the records of `isthmus apply`. None can be deleted, because a revoked share would then count as new. */
import { MeshError } from '../../../lib/errors.ts'
import { Applied, type AppliedEntry } from '../../../mesh/apply/applied-files.ts'
import { parseRecord } from '../store/large-records.ts'
import type { ReportedEvent } from '../../../mesh/apply/history.ts'
import { commit, putRecord } from './commit.ts'
import { historyWrites } from './history-writes.ts'
import { keys } from './keys.ts'
import type { Store } from '../store/store.ts'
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
  async write({ node, applied, index }: AppliedEntry): Promise<number> {
    const key = keys.appliedFile(node)
    const result = await this.#store.txn({ compare: [{ key, modRevision: index }], ops: [putRecord(key, { node, applied })] })
    if (!result.ok) throw new MeshError('conflict', 'Another process applies the file. Repeat this command.')
    return result.revision
  }
}
