/**
 * Migrates the data of the embedded engine to the current format, at the first start that finds an earlier one. The migration is a single
 * LMDB transaction: after a crash the data have the old format or the new one, never a mixture. Revisions are preserved, so that no index
 * changes.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { commitSync, type Environment } from './lmdb-environment.ts'
import { firstFormat, latestFormat, migrated, stepsFrom, type Migration } from './migration.ts'
import { leasedKey, type StoredRecord } from './record.ts'
import { metaKeys } from './rows.ts'

interface MigrationOptions {
  migrations?: readonly Migration[] | undefined
  dir: string
  logger: Logger
}

/** Migrates the store if needed. Throws, without any change, if the data have a newer format. */
export function migrate(environment: Environment, revision: number, { migrations = [], dir, logger }: MigrationOptions): void {
  const { meta, rows } = environment
  const latest = latestFormat(migrations)
  const isNew = rows.revision() === 1 && [...environment.entries.getKeys({ limit: 1 })].length === 0
  const format = Number(meta.get(metaKeys.format)?.toString() ?? (isNew ? latest : firstFormat))
  if (!(format <= latest)) {
    throw new MeshError(
      'unavailable',
      `the data in ${dir} have format ${format}, and this isthmus reads formats up to ${latest}; start the newer isthmus that wrote them, or choose another data_dir`,
    )
  }
  const steps = stepsFrom(format, migrations)
  const hasChecksums = rows.summary() !== undefined
  if (steps.length === 0 && hasChecksums && meta.get(metaKeys.format) !== undefined) return
  const startedAt = performance.now()
  let entries = 0
  commitSync(environment, () => {
    if (!hasChecksums) rows.addChecksums()
    if (steps.length > 0) entries = migrateEntries(environment, steps)
    for (const { key, value } of steps.flatMap(step => step.adds ?? [])) {
      const record = { createRevision: revision, modRevision: revision, lease: '', value }
      rows.putRecord(Buffer.from(key), record, rows.record(Buffer.from(key)))
    }
    rows.set('meta', metaKeys.format, Buffer.from(String(latest)))
  })
  if (steps.length === 0) return
  const facts = { from: format, to: latest, entries, ms: Math.round(performance.now() - startedAt) }
  logger.info({ ...facts, changes: steps.map(step => step.about) }, 'stored data migrated to a new format')
}

/** Applies the steps to every entry. Returns the number of entries. */
function migrateEntries({ entries, rows }: Environment, steps: readonly Migration[]): number {
  // Collect the keys first: a cursor must not read pages that change, and new keys must not be migrated again.
  const keys = [...entries.getKeys({})].map(key => Buffer.from(key))
  const moved: { key: Buffer; record: StoredRecord }[] = []
  for (const key of keys) {
    const record = rows.record(key)!
    const old = { key: key.toString(), value: record.value }
    const next = migrated(old, steps)
    if (next?.key === old.key) {
      if (next.value !== old.value) rows.putRecord(key, { ...record, value: next.value }, record)
      continue
    }
    if (next) moved.push({ key: Buffer.from(next.key), record: { ...record, value: next.value } })
    rows.removeRecord(key, record)
    if (record.lease === '') continue
    rows.set('leased', leasedKey(record.lease, key), undefined)
    if (next) rows.set('leased', leasedKey(record.lease, Buffer.from(next.key)), Buffer.from([0]))
  }
  // Write moved entries last, because one may take the former key of another.
  for (const { key, record } of moved) rows.putRecord(key, record, rows.record(key))
  return keys.length
}
