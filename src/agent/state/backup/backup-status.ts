/** Whether the latest backup and restore were complete. The status is in the store, so that the leader can report it, even after a restart. */
import type { Revocation } from '../../../mesh/revocation/revocation.ts'
import { keyIn } from '../catalog/revocation-migration.ts'
import { parseRecord } from '../store/large-records.ts'
import type { Store } from '../store/store.ts'
import { keys } from '../catalog/keys.ts'
import type { BackupOrder } from './lineage.ts'

/** A server's report that etcd has returned to an earlier state (rollback-watch.ts). */
export interface Rollback {
  atMs: number
  /** The revocations that etcd has lost. */
  revocations: { partition: string; revocation: Revocation }[]
  /** The deleted tokens that have returned. */
  tokens: { partition: string; accessorId: string }[]
  /** True if a list was cut short. */
  isIncomplete: boolean
}

export interface BackupStatus {
  /** The reports that the operator has not acknowledged, without the tokens that were deleted again. */
  rollbacks: Rollback[]
  /** `order` is that of the first attempt, and `copy` is the file with the state that the restore replaces. */
  unfinishedRestore: { startedMs: number; backupIndex?: number; order?: BackupOrder; copy?: string | undefined } | undefined
  /** Set if the latest restore was partial. `missing` names what it left out in noun phrases, such as "the CA". */
  partialRestore: { atMs: number; missing: string[] } | undefined
  isBackupPartial: boolean
  latestBackup?: { atMs: number } | undefined
  /** Why this server cannot write its daily backup. It is not stored. */
  scheduleFailure?: string | undefined
}

export async function readBackupStatus(store: Pick<Store, 'get' | 'list'>): Promise<BackupStatus> {
  const read = async <T>(key: string) => {
    const record = await store.get(key)
    return record && (parseRecord(record.value) as T)
  }
  const withLiveTokens = async ({ tokens, ...rollback }: Rollback) => {
    const records = await Promise.all(tokens.map(each => store.get(keyIn(each.partition, keys.aclToken(each.accessorId)))))
    return { ...rollback, tokens: tokens.filter((_, at) => records[at]) }
  }
  const { entries: reports } = await store.list(keys.rollback(''))
  return {
    rollbacks: await Promise.all(reports.map(({ value }) => withLiveTokens(parseRecord(value) as Rollback))),
    unfinishedRestore: await read(keys.restore()),
    partialRestore: await read(keys.partialRestore()),
    isBackupPartial: (await read(keys.partialBackup())) !== undefined,
    latestBackup: await read(keys.latestBackup()),
  }
}
