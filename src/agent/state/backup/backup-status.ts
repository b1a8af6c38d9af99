/** Whether the latest backup and restore were complete. The status is in the store, so that the leader can report it, even after a restart. */
import type { Store } from '../store/store.ts'
import { keys } from '../catalog/keys.ts'

export interface BackupStatus {
  /** `isOfPast` is set if the backup was from the store's past when its first restore began. */
  unfinishedRestore: { startedMs: number; backupIndex?: number; isOfPast?: boolean } | undefined
  /** Set if the latest restore was partial. `missing` names what it left out in noun phrases, such as "the CA". */
  partialRestore: { atMs: number; missing: string[] } | undefined
  isBackupPartial: boolean
  latestBackup?: { atMs: number } | undefined
  /** Why this server cannot write its daily backup. It is not stored. */
  scheduleFailure?: string | undefined
}

export async function readBackupStatus(store: Pick<Store, 'get'>): Promise<BackupStatus> {
  const read = async <T>(key: string) => {
    const record = await store.get(key)
    return record && (JSON.parse(Buffer.from(record.value).toString()) as T)
  }
  return {
    unfinishedRestore: await read(keys.restore()),
    partialRestore: await read(keys.partialRestore()),
    isBackupPartial: (await read(keys.partialBackup())) !== undefined,
    latestBackup: await read(keys.latestBackup()),
  }
}
