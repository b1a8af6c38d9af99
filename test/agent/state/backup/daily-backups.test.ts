// The daily backups of a server: renewal, pruning and failures.
import { readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import t from 'tap'
import { keepDailyBackups } from '../../../../src/agent/state/backup/daily-backups.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { until } from '../../../support/until.ts'

t.test('seven days are kept, and no file of another cluster is touched', async t => {
  const foreign = ['former-2025-01-01.snap', 'own-by-hand.snap']
  const directory = join(t.testdir({ backups: Object.fromEntries(foreign.map(name => [name, ''])) }), 'backups')
  const clock = new FakeClock(Date.UTC(2026, 0, 1))
  let unfinishedRestore: { startedMs: number } | undefined
  const status = async () => ({ unfinishedRestore, partialRestore: undefined, isBackupPartial: false, rollbacks: [] })
  const backup = { scheduleFailure: undefined, status, save: async () => ({ archive: Readable.from(['state']), revision: 1 }) }
  let version = 1
  const running = keepDailyBackups({
    directory,
    backup,
    accessVersion: () => String(version),
    clusterName: () => 'own',
    clock,
    logger: silentLogger(),
  })
  const after = async (ms: number, isChanged = false) => {
    if (isChanged) version += 1
    await clock.advance(ms)
    await until('the backup has ended', async () => clock.timers === 1)
  }
  await after(0)
  for (let day = 0; day < 9; day += 1) await after(86_400_000, true)
  const own = readdirSync(directory).filter(name => !foreign.includes(name))
  t.same(
    own,
    [3, 4, 5, 6, 7, 8, 9].map(day => `own-2026-01-0${day}.snap`),
  )
  t.equal(readdirSync(directory).length, 9, 'the other files stay')

  renameSync(directory, `${directory}.away`)
  writeFileSync(directory, '')
  await after(60_000)
  t.match(backup.scheduleFailure, /EEXIST/, 'a failure is reported')
  rmSync(directory)
  await after(60_000)
  t.equal(backup.scheduleFailure, undefined, 'and retried after a minute')
  rmSync(directory, { recursive: true })
  await after(60_000)
  t.throws(() => readdirSync(directory), 'without a change, nothing is written within the hour')
  unfinishedRestore = { startedMs: 1 }
  await after(60_000, true)
  t.throws(() => readdirSync(directory), 'nor during a restore')
  unfinishedRestore = undefined
  await after(60_000)
  t.equal(readdirSync(directory).length, 1, 'a change of access is saved within a minute')
  await running.close()
})
