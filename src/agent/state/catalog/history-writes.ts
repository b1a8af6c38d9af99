/** Turns events into the writes of the histories (mesh/apply/history.ts) that they change. */
import { MeshError } from '../../../lib/errors.ts'
import { type HistoryEvent, afterEvent, emptyHistory, isBarred, isReleased } from '../../../mesh/apply/history.ts'
import type { Compare, Op } from '../store/store.ts'
import { isSameRecord, putRecord, unchanged } from './commit.ts'
import { keys } from './keys.ts'
import type { Tables } from './tables/tables.ts'

/** The limits of the histories in one transaction. They fit into the space that a change of config entries leaves free. */
const limits = { writes: 100, bytes: 32 * 1024 }

export interface HistoryWrites {
  ops: Op[]
  compare: Compare[]
  /** False if the histories need transactions of their own. The caller then passes the same events until this is true. */
  isComplete: boolean
}

/** Throws if a file would open a caller that has ended. Its plan may be older than the revocation. */
export function historyWrites(events: readonly HistoryEvent[], tables: Tables): HistoryWrites {
  const writes: HistoryWrites = { ops: [], compare: [], isComplete: true }
  let bytes = 0
  for (const [id, own] of Map.groupBy(events, each => each.id)) {
    const stored = tables.histories.get(id).value
    const before = stored ?? emptyHistory(id)
    for (const event of own)
      if (event.kind === 'opened' && event.isByFile && isBarred(before, event.caller, Date.now()) && !isReleased(before, event.caller))
        throw new MeshError('conflict', 'it was revoked or has expired, so only "isthmus share" or "isthmus import" opens it')
    const next = own.reduce(afterEvent, before)
    if (isSameRecord(before, next)) continue
    if (writes.ops.length === limits.writes || bytes > limits.bytes) return { ...writes, isComplete: false }
    writes.ops.push(putRecord(keys.history(id), next))
    writes.compare.push(unchanged(keys.history(id), stored))
    bytes += JSON.stringify(next).length
  }
  return { ...writes, isComplete: bytes <= limits.bytes }
}
