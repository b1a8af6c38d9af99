/**
 * Keeps one complete backup for each of the last seven days on which the server ran. The file of the present day is renewed every hour,
 * and within seconds after a change of access, so that a restore loses no partner and revives no revoked one.
 * File names have the cluster's id, so that a new cluster on a replaced host neither overwrites nor deletes the backups of the former one.
 */
import { mkdir, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import type { Logger } from '../../../lib/log.ts'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import { replaceSecretFile, syncFileState } from '../../../lib/host/replace-file.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import type { Backup } from './backup.ts'

const keptFiles = 7
const everyMs = 3_600_000
const checkMs = 10_000

interface DailyBackupOptions {
  directory: string
  /** False if these backups do not count as the cluster's latest one. Default: true. */
  isRecorded?: boolean
  backup: Pick<Backup, 'save' | 'status' | 'scheduleFailure'>
  /** Identifies the cluster. A restore may change it. */
  clusterName: () => string
  /** Returns a text that changes with each change of access. */
  accessVersion: () => string
  clock: Clock
  logger: Logger
}

export function keepDailyBackups(options: DailyBackupOptions): { close(): Promise<void> } {
  const { backup, accessVersion, clock, logger } = options
  let saved = { version: '', atMs: -Infinity }
  const saveIfDue = async () => {
    const now = { version: accessVersion(), atMs: clock.monotonicMs() }
    if (now.version === saved.version && now.atMs - saved.atMs < everyMs) return
    // A mix of former and restored data must not replace a good backup.
    if ((await backup.status()).unfinishedRestore) return
    await saveAndPrune(options)
    saved = now
  }
  const task = new PeriodicTask({ everyMs: checkMs, firstMs: 'now', clock, logger }, async () => {
    const failure = await saveIfDue().then(() => undefined, messageOf)
    if (failure && !backup.scheduleFailure) logger.error({ error: failure }, 'the daily backup failed; retrying')
    backup.scheduleFailure = failure
  })
  return {
    async close() {
      await task.close()
      await saveIfDue().catch(() => {})
    },
  }
}

async function saveAndPrune({ directory, isRecorded, backup, clusterName, clock }: DailyBackupOptions): Promise<void> {
  const prefix = `${clusterName()}-`
  const file = `${prefix}${new Date(clock.nowMs()).toISOString().slice(0, 10)}.snap`
  await mkdir(directory, { recursive: true, mode: 0o700 })
  await replaceSecretFile(join(directory, file), await buffer((await backup.save('opened', isRecorded)).archive))
  await syncFileState(join(directory, file))
  const own = (await readdir(directory)).filter(
    name => name.startsWith(prefix) && /^\d{4}-\d\d-\d\d\.snap$/.test(name.slice(prefix.length)),
  )
  // Files with later dates are left alone, because either their date or the present clock is wrong.
  const outdated = own
    .filter(name => name <= file)
    .sort()
    .slice(0, -keptFiles)
  for (const name of outdated) await rm(join(directory, name))
}
