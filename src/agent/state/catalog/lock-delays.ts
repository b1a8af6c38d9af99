/**
 * Keys that cannot be locked yet, because the session that held them has ended. A lock delay is a stored record with a lease, so it
 * survives a restart. The transaction that releases the key writes the record, and acquiring the lock requires that the record does not
 * exist.
 */
import type { Compare, Lease, Op, Store } from '../store/store.ts'
import { keys } from './keys.ts'

/** The prefix of all delays. */
export const lockDelays = 'lock-delay/'
const value = new TextEncoder().encode('{}')

/** The lease of the delays that one transaction starts; undefined for none. */
export async function leaseDelays(store: Store, delayMs: number): Promise<Lease | undefined> {
  return delayMs > 0 ? store.lease(delayMs) : undefined
}

export function startDelay(key: string, lease: Lease): Op {
  return { op: 'put', key: keys.lockDelay(key), value, lease: lease.id }
}

/** The condition that a key may be locked. */
export function notDelayed(key: string): Compare {
  return { key: keys.lockDelay(key), modRevision: 0 }
}
