/**
 * Keeps one complete backup for each of the last seven days on which the server ran. The file of the present day is renewed every hour.
 * File names have the cluster's id, so that a new cluster on a replaced host neither overwrites nor deletes the backups of the former one.
 */
import { mkdir, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import type { Logger } from '../../lib/log.ts'
import type { Clock, Timer } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import { replaceSecretFile, syncFileState } from '../../lib/host/replace-file.ts'
import type { Backup } from './backup.ts'

const keptFiles = 7
const everyMs = 3_600_000
const retryMs = 60_000

interface DailyBackupOptions {
  directory: string
  backup: Pick<Backup, 'save' | 'scheduleFailure'>
  /** Identifies the cluster. A restore may change it. */
  clusterName: () => string
  clock: Clock
  logger: Logger
}

export function keepDailyBackups(options: DailyBackupOptions): { close(): Promise<void> } {
  const { backup, clock, logger } = options
  let timer: Timer | undefined
  const run = async () => {
    const failure = await saveAndPrune(options).then(() => undefined, messageOf)
    if (failure && !backup.scheduleFailure) logger.error({ error: failure }, 'the daily backup failed; retrying every minute')
    backup.scheduleFailure = failure
    timer = clock.after(failure ? retryMs : everyMs, () => void (running = run()))
  }
  let running = run()
  return { close: () => running.then(() => timer?.cancel()) }
}

async function saveAndPrune({ directory, backup, clusterName, clock }: DailyBackupOptions): Promise<void> {
  const prefix = `${clusterName()}-`
  const file = `${prefix}${new Date(clock.nowMs()).toISOString().slice(0, 10)}.snap`
  await mkdir(directory, { recursive: true, mode: 0o700 })
  await replaceSecretFile(join(directory, file), await buffer((await backup.save('opened')).archive))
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
