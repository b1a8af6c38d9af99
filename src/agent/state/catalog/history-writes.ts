/** Turns events into the writes of the histories (mesh/apply/history.ts) that they change. */
import { MeshError } from '../../../lib/errors.ts'
import { type HistoryEvent, afterEvent, emptyHistory, isBarred, isReleased } from '../../../mesh/apply/history.ts'
import type { Compare, Op } from '../store/store.ts'
import { isSameRecord, putRecord, unchanged } from './commit.ts'
import { keys } from './keys.ts'
import type { Tables } from './tables/tables.ts'

/** The most histories that one transaction writes. They fit into the space that a change of config entries leaves free. */
const maxWrites = 100

export interface HistoryWrites {
  ops: Op[]
  compare: Compare[]
  /** False if further histories must follow in another transaction, for which the caller passes the same events. */
  isComplete: boolean
}

/** Throws if a file would open a caller that has ended. Its plan may be older than the revocation. */
export function historyWrites(events: readonly HistoryEvent[], tables: Tables): HistoryWrites {
  const writes: HistoryWrites = { ops: [], compare: [], isComplete: true }
  for (const [id, own] of Map.groupBy(events, each => each.id)) {
    const stored = tables.histories.get(id).value
    const before = stored ?? emptyHistory(id)
    for (const { caller } of own.filter(each => each.kind === 'opened' && each.isByFile))
      if (isBarred(before, caller, Date.now()) && !isReleased(before, caller))
        throw new MeshError('conflict', 'it was revoked or has expired, so only "isthmus share" or "isthmus import" opens it')
    const next = own.reduce(afterEvent, before)
    if (isSameRecord(before, next)) continue
    if (writes.ops.length === maxWrites) return { ...writes, isComplete: false }
    writes.ops.push(putRecord(keys.history(id), next))
    writes.compare.push(unchanged(keys.history(id), stored))
  }
  return writes
}
