/**
 * After a restore, indexes must be higher than those of both the saved cluster and this one, because clients of either may be in a blocking
 * query. So a restore raises the minimum index of all queries (`baseFloor`), and does not restore the archive's own floors, which record
 * the revisions of deletions.
 */
import { floorPrefix, floorValue, type Store } from '../store/store.ts'
import { baseFloor } from '../catalog/floors.ts'
import { keys } from '../catalog/keys.ts'
import { lockDelays } from '../catalog/lock-delays.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import { keyInPartition } from '../store/partition-store.ts'
import { maxRestoredRevision } from '../store/record.ts'

const ofEveryServer = [
  keys.clusterKey(),
  keys.dataFormat(),
  keys.security(),
  keys.restore(),
  keys.rollback(''),
  keys.partialRestore(),
  keys.partialBackup(),
  keys.latestBackup(),
]

const ofPresent = [
  floorPrefix,
  lockDelays,
  keys.server(''),
  keys.proxySightings(''),
  keys.importedFreshness(),
  keys.openRestriction(''),
  keys.metricsPorts(),
  keys.notified(''),
  keys.notifyPending(''),
]

/** True for records that a restore neither takes from an archive nor removes. */
export function belongsToStore(stored: string): boolean {
  const key = keyInPartition(stored)
  return isOfEveryServer(key) || ofPresent.some(prefix => key.startsWith(prefix))
}

/** True for records on which the servers of one store agree, such as the cluster key and the data format. Archives omit them. */
export function isOfEveryServer(key: string): boolean {
  return ofEveryServer.some(prefix => key.startsWith(prefix))
}

/** Raises all indexes above those of the archive, whose meta.json is `meta`. Call it before anything is restored. */
export async function continueIndexes({ store, tables }: { store: Store; tables: Tables }, meta: Buffer): Promise<void> {
  const { revision } = await store.txn({
    ops: [{ op: 'put', key: `${floorPrefix}${baseFloor}`, value: floorValue }],
    after: savedIndex(meta),
  })
  await tables.reached(revision)
}

/** Returns the index in an archive's meta.json, or 0 if it is missing or out of range. */
export function savedIndex(meta: Buffer): number {
  try {
    const { Index: index } = JSON.parse(meta.toString()) as { Index?: unknown }
    return Number.isSafeInteger(index) && (index as number) > 0 && (index as number) < maxRestoredRevision ? (index as number) : 0
  } catch {
    return 0
  }
}
