/**
 * Migrates the revocations of releases up to 0.6.0, in the store and in backups. Unlike the steps of store/migration.ts, this one reads
 * several records at once. It finds the older records by their content, so repeating it changes nothing.
 */
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { entriesIn } from '../../../mesh/access/entry-changes.ts'
import { afterEvent, emptyHistory, type History, revisedEvents } from '../../../mesh/apply/history.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { olderRevocations } from '../../../mesh/access/older-revocations.ts'
import { callKey } from '../../../mesh/revocation/revocation.ts'
import type { StoredSource } from '../../../mesh/sharing/share-state.ts'
import { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { batches } from '../store/batches.ts'
import { parseRecord } from '../store/large-records.ts'
import type { StoredValue } from '../store/migration.ts'
import { keyInPartition, placeOf, storedKey } from '../store/partition-store.ts'
import type { Store } from '../store/store.ts'
import { keys } from './keys.ts'
import type { Tables } from './tables/tables.ts'

/** Each write has a condition, and etcd allows 128 in a transaction. */
const maxWrites = 64

const hasOlderDenial = (entry: ConfigEntry) =>
  entry.kind === 'service-intentions' && entry.sources.some((each: StoredSource) => each.isRevoked)

export function recordsUnder<T>(prefix: string, records: readonly StoredValue[]): Map<string, T> {
  return new Map(records.flatMap(({ key, value }) => (keyInPartition(key).startsWith(prefix) ? [[key, parseRecord(value) as T]] : [])))
}

export function byPartition<T extends StoredValue>(records: readonly T[]): Map<string, T[]> {
  return Map.groupBy(records, ({ key }) => placeOf(key)?.partition ?? defaultPartition)
}

export function keyIn(partition: string, key: string): string {
  return partition === defaultPartition ? key : storedKey(partition, key)
}

/**
 * Returns the records to write, in two phases: the first adds the revocations, and the second removes what they were read from. So an
 * interruption loses none.
 */
function revocationMigration(records: readonly StoredValue[], datacenter: string): Map<string, object>[] {
  const [adding, removing] = [new Map<string, History>(), new Map<string, object>()]
  for (const [partition, own] of byPartition(records)) {
    const [entries, histories] = [recordsUnder<ConfigEntry>('config/', own), recordsUnder<History>(keys.history(''), own)]
    if (!entries.values().some(hasOlderDenial) && !histories.values().some(each => each.marks)) continue
    const known = new Set(histories.values().flatMap(each => each.revocations?.map(callKey) ?? []))
    const older = olderRevocations(entriesIn(new EntrySet(entries.values(), partition), datacenter), [...histories.values()])
    for (const event of revisedEvents({ added: older.filter(each => !known.has(callKey(each))), removed: [] })) {
      const key = keyIn(partition, keys.history(event.id))
      adding.set(key, afterEvent(histories.get(key) ?? emptyHistory(event.id), event))
    }
    for (const [key, history] of histories) if (history.marks) removing.set(key, { ...(adding.get(key) ?? history), marks: undefined })
    for (const [key, entry] of entries) {
      if (entry.kind !== 'service-intentions' || !hasOlderDenial(entry)) continue
      const sources = entry.sources.map(({ isRevoked, ...source }: StoredSource) =>
        isRevoked ? { ...source, ignoresAudit: true } : source,
      )
      removing.set(key, { ...entry, sources })
    }
  }
  return [adding, removing]
}

/** Migrates the records of a backup. */
export function withMigratedRevocations<T extends StoredValue>(records: T[], datacenter: string): (T | { key: string; value: Buffer })[] {
  const changed = new Map(revocationMigration(records, datacenter).flatMap(each => [...each]))
  const rewritten = Array.from(changed, ([key, record]) => ({ key, value: Buffer.from(JSON.stringify(record)) }))
  return changed.size === 0 ? records : [...records.filter(each => !changed.has(each.key)), ...rewritten]
}

/** `tables` are those of the default partition. */
export function hasOlderRevocations(tables: Tables): boolean {
  const hasOlder = (each: Tables) =>
    Iterator.from(each.histories.values()).some(({ marks }) => marks) ||
    each.configEntries('service-intentions').value.map(asWritten).some(hasOlderDenial)
  return [tables, ...tables.partitions().value.flatMap(({ name }) => tables.partition(name) ?? [])].some(hasOlder)
}

/** Call it only while no server of 0.6.0 can use the store. */
export async function migrateRevocations(store: Store, tables: Tables, datacenter: string): Promise<void> {
  while (hasOlderRevocations(tables)) {
    const { entries, revision } = await store.list('')
    const revisions = new Map(entries.map(each => [each.key, each.modRevision]))
    const due = revocationMigration(entries, datacenter).find(each => each.size > 0) ?? []
    const puts = Array.from(due, ([key, record]) => ({ op: 'put' as const, key, value: Buffer.from(JSON.stringify(record)) }))
    await tables.reached(revision)
    for (const ops of batches(puts, maxWrites)) {
      // A record that has changed meanwhile is migrated in the next round.
      const compare = ops.map(({ key }) => ({ key, modRevision: revisions.get(key) ?? 0 }))
      await tables.reached((await store.txn({ compare, ops })).revision)
    }
  }
}
