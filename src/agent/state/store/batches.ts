/** Splits many operations into transactions of at most `maxOps`, well below the store's limit in bytes. */
import { storeLimits, type Op } from './store.ts'

const maxBytes = 700 * 1024

export function* batches<O extends Op>(ops: Iterable<O>, maxOps: number = storeLimits.batchOps): Generator<O[]> {
  let batch: O[] = []
  let bytes = 0
  for (const op of ops) {
    const size = op.op === 'put' ? op.value.byteLength : 0
    if (batch.length >= maxOps || (batch.length > 0 && bytes + size > maxBytes)) {
      yield batch
      batch = []
      bytes = 0
    }
    batch.push(op)
    bytes += size
  }
  if (batch.length > 0) yield batch
}
