/** Splits the change of a node into transactions that are small enough for the store and for other writers. */
import type { RegisterRequest } from '../../state/catalog/catalog.ts'
import { storeLimits } from '../../state/store/store.ts'
import type { NodeChange } from './set-difference.ts'

/** Limits of one part. A typical node fits into one transaction, so that readers see its whole change at once. */
const limits = { records: storeLimits.maxOps / 4, length: storeLimits.maxTxnBytes / 2, checks: 100 } as const

/**
 * Returns at least one part. A former name of the node is removed first, so that no interruption can leave it behind. Services and checks
 * are removed last, because a check may have moved to another service.
 */
export function partsOf({ register, deregister }: NodeChange): NodeChange[] {
  const parts: NodeChange[] = [{ register: [], deregister: [] }]
  let [records, length] = [0, 0]
  const next = () => {
    parts.push({ register: [], deregister: [] })
    ;[records, length] = [0, 0]
  }
  const partFor = (weight: number, size: number): NodeChange => {
    if (records > 0 && (records + weight > limits.records || length + size > limits.length)) next()
    records += weight
    length += size
    return parts.at(-1)!
  }
  const isNode = ({ serviceId, checkId }: NodeChange['deregister'][number]) => serviceId === undefined && checkId === undefined
  for (const each of deregister) if (isNode(each)) partFor(1, 0).deregister.push(each)
  for (const { service, checks = [], ...about } of register) {
    for (let i = 0; i === 0 || i < checks.length; i += limits.checks) {
      // Put further checks into a later transaction: they refer to the service, which is in the catalog only after its own transaction.
      if (i > 0) next()
      const request: RegisterRequest = { ...about, ...(i === 0 && { service }), checks: checks.slice(i, i + limits.checks) }
      partFor(1 + request.checks!.length, JSON.stringify(request).length).register.push(request)
    }
  }
  for (const each of deregister) if (!isNode(each)) partFor(1, 0).deregister.push(each)
  return parts
}
