/**
 * Checks that every engine makes before it reads its data, so that all engines accept the same transactions: the sizes of `storeLimits`,
 * and no key that is put twice, or put and deleted, in one transaction.
 */
import { MeshError } from '../../../lib/errors.ts'
import { storeLimits, type Txn } from './store.ts'

/** Throws `too-large` or `bad-request`. */
export function checkTxn(txn: Txn): void {
  const compares = txn.compare ?? []
  const { maxOps, maxCompares } = storeLimits
  if (txn.ops.length > maxOps) {
    throw new MeshError('too-large', `transaction has ${txn.ops.length} operations; split it into parts of at most ${maxOps}`)
  }
  if (compares.length > maxCompares) {
    throw new MeshError('too-large', `transaction has ${compares.length} conditions; split it, or compare ranges: at most ${maxCompares}`)
  }
  if (txn.early && compares.some(each => 'from' in each))
    throw new MeshError('bad-request', 'an early write compares no ranges; use a regular write')
  if (txn.early && txn.after !== undefined) throw new MeshError('bad-request', 'an early write cannot skip revisions; use a regular write')
  let bytes = 0
  for (const each of compares) bytes += 'from' in each ? checkKey(each.from) + checkKey(each.to) : checkKey(each.key)
  for (const op of txn.ops) {
    if (op.op === 'delete-prefix') bytes += checkPrefix(op.prefix)
    else bytes += checkKey(op.key)
    if (op.op !== 'put') continue
    bytes += op.value.byteLength
    if (txn.early && op.lease !== undefined) throw new MeshError('bad-request', 'an early write takes no lease; use a regular write')
  }
  if (bytes > storeLimits.maxTxnBytes) {
    throw new MeshError('too-large', `transaction has ${bytes} bytes; split it into parts of at most ${storeLimits.maxTxnBytes}`)
  }
  checkOverlap(txn)
}

/** The length of a key in bytes; throws if it is too long. */
function checkKey(key: string): number {
  if (key === '') throw new MeshError('bad-request', 'a key is empty; name what is to be stored')
  return checkPrefix(key)
}

function checkPrefix(prefix: string): number {
  const bytes = Buffer.byteLength(prefix)
  if (bytes > storeLimits.maxKeyBytes) {
    throw new MeshError('too-large', `a key has ${bytes} bytes; use a name of at most ${storeLimits.maxKeyBytes} bytes in all`)
  }
  return bytes
}

function checkOverlap(txn: Txn): void {
  const puts = new Set<string>()
  for (const op of txn.ops) {
    if (op.op !== 'put') continue
    if (puts.has(op.key)) throw twice(op.key)
    puts.add(op.key)
  }
  if (puts.size === 0) return
  for (const op of txn.ops) {
    if (op.op === 'delete' && puts.has(op.key)) throw twice(op.key)
    if (op.op !== 'delete-prefix') continue
    for (const key of puts) if (key.startsWith(op.prefix)) throw twice(key)
  }
}

function twice(key: string): MeshError {
  return new MeshError('bad-request', `transaction changes key ${JSON.stringify(key)} twice; use two transactions`)
}

/** The error of a put whose lease has ended. */
export function leaseEnded(lease: string): MeshError {
  return new MeshError('not-found', `lease ${lease} has ended; ask for a new one`)
}
