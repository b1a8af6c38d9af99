/**
 * Indexes after a restore are higher than those of the cluster that was saved and those of this one: clients of either may wait for the next.
 * So every topic gets a new floor, and floors of an archive are not restored.
 */
import { floorPrefix, floorValue, type Store } from '../store/store.ts'
import { baseFloor } from '../catalog/floors.ts'
import { keys } from '../catalog/keys.ts'
import { lockDelays } from '../catalog/lock-delays.ts'
import type { Tables } from '../catalog/tables.ts'
import { keyInPartition } from '../store/partition-store.ts'
import { maxRestoredRevision } from '../store/record.ts'

const ofEveryServer = [
  keys.clusterKey(),
  keys.dataFormat(),
  keys.restore(),
  keys.partialRestore(),
  keys.partialBackup(),
  keys.latestBackup(),
]

/** True for records that a restore neither takes from an archive nor removes. */
export function belongsToStore(stored: string): boolean {
  const key = keyInPartition(stored)
  return (
    isOfEveryServer(key) ||
    [floorPrefix, lockDelays, keys.server(''), keys.proxySightings(''), keys.importedFreshness()].some(prefix => key.startsWith(prefix))
  )
}

/** True for what the servers of one store agree on. No archive has it. */
export function isOfEveryServer(key: string): boolean {
  return ofEveryServer.some(prefix => key.startsWith(prefix))
}

/** `meta` is the archive's meta.json. Call before anything is restored. */
export async function continueIndexes({ store, tables }: { store: Store; tables: Tables }, meta: Buffer): Promise<void> {
  const { revision } = await store.txn({
    ops: [{ op: 'put', key: `${floorPrefix}${baseFloor}`, value: floorValue }],
    after: savedIndex(meta),
  })
  await tables.reached(revision)
}

/** 0 if the archive does not tell a possible one. */
export function savedIndex(meta: Buffer): number {
  try {
    const { Index: index } = JSON.parse(meta.toString()) as { Index?: unknown }
    return Number.isSafeInteger(index) && (index as number) > 0 && (index as number) < maxRestoredRevision ? (index as number) : 0
  } catch {
    return 0
  }
}
