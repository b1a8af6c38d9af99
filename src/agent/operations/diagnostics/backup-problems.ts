/**
 * Reports partial backups and restores as problems, because the API answers them with status 200 and most clients ignore the rest of the
 * response.
 */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { BackupStatus } from '../../state/backup/backup-status.ts'
import type { Facts } from './findings.ts'
import type { Found } from './problems.ts'

/** A partial restore is reported only for this long, because the operator may have accepted the loss. */
const partialRestoreMs = 3 * 86_400_000

export function* backupProblems({ unfinishedRestore, partialRestore, isBackupPartial }: BackupStatus, nowMs: number): Generator<Found> {
  const age = (atMs: number) => shortTime(Math.max(0, nowMs - atMs))
  if (unfinishedRestore) {
    yield {
      kind: 'restore-partial',
      severity: 'critical',
      text: `A restore started ${age(unfinishedRestore.startedMs)} ago and has not finished, so old and restored data may be mixed.`,
      advice: advised`Unless it is still running, repeat it: ${isthmus`snapshot restore FILE`}`,
    }
  } else if (partialRestore && nowMs - partialRestore.atMs < partialRestoreMs) {
    yield {
      kind: 'restore-partial',
      text: `The restore ${age(partialRestore.atMs)} ago left out ${partialRestore.missing.join(', ')}.`,
      advice: 'The log of the server that ran it has the cause and the fix.',
    }
  }
  if (isBackupPartial) {
    yield {
      kind: 'backup-partial',
      text: 'The latest backup cannot restore the CA, ACL tokens or peerings without the cluster key.',
      advice: advised`If you keep a copy of the key, add --without-key or ?without-key. Otherwise use a management token, or run as the agent's user: ${isthmus`snapshot save FILE`}`,
    }
  }
}

const backupEveryMs = 7 * 86_400_000

/** A host of `up` that only dials out needs no backup, because one new invitation replaces it. */
export function* missingBackup({ backup, scene: { peerings, nowMs, tables }, isUp, isTemporary }: Facts): Generator<Found> {
  if (!backup) return
  const { latestBackup, scheduleFailure } = backup
  const where = tables.gateways().value.length > 1 ? '. Run on the first host' : ''
  const advice = isUp ? `Keep daily backups, on another disk if you can${where}: isthmus up --backup-dir DIR` : isthmus`snapshot save FILE`
  if (scheduleFailure !== undefined)
    yield {
      kind: 'backup-missing',
      text: `The daily backup fails: ${scheduleFailure}`,
      advice: `Repair the directory or its disk${isUp ? ', and then run: isthmus up' : '; the backup is retried every few seconds.'}`,
    }
  else if (isUp ? peerings.every(each => each.peerId) : isTemporary) return
  else if (!latestBackup)
    yield {
      kind: 'backup-missing',
      text: `No backup is on record${isUp ? ' outside the data directory. If this host is lost, every partner needs a new invitation' : ''}.`,
      advice,
    }
  else if (nowMs - latestBackup.atMs >= backupEveryMs)
    yield { kind: 'backup-missing', text: `The latest backup was requested ${shortTime(nowMs - latestBackup.atMs)} ago.`, advice }
}
