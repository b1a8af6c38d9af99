/**
 * A server that takes over from a backup does not know the virtual addresses that were assigned after it, although clients may hold them.
 * So it skips ahead in the sequence, by reserving a later address for no name.
 */
import { keys } from '../catalog/keys.ts'
import { addressOf, maxOffset, offsetOf } from '../catalog/tables/reservation-table.ts'
import { keyInPartition } from '../store/partition-store.ts'

const skippedAddresses = 65_536

/** Adds that reservation to the restored records of each partition that has assigned addresses. */
export function addAddressGaps(records: Map<string, Buffer>): void {
  const highest = new Map<string, number>()
  for (const key of records.keys()) {
    if (!keyInPartition(key).startsWith(keys.virtualAddress(''))) continue
    const prefix = key.slice(0, key.lastIndexOf('/') + 1)
    const offset = offsetOf(key.slice(prefix.length))
    if (offset <= maxOffset) highest.set(prefix, Math.max(offset, highest.get(prefix) ?? 0))
  }
  const noName = Buffer.from(JSON.stringify({ peer: '', service: '' }))
  for (const [prefix, offset] of highest) records.set(prefix + addressOf(offset + skippedAddresses), noName)
}
