/** Shows the config entries as they would be after a change, so that the change can be validated and reviewed before it is stored. */
import type { Change, Entries } from '../../../../mesh/access/entry-changes.ts'
import { Revocations } from '../../../../mesh/revocation/revocations.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import { entryKey, EntrySet } from '../../../../mesh/validation/entry-set.ts'
import type { Tables } from '../tables/tables.ts'
import type { Reading } from '../tables/topics.ts'
import type { Membership } from '../../../../mesh/routing/own-name.ts'
import { ReadSet } from '../tables/read-set.ts'

export type EntryTables = Pick<
  Tables,
  'partitionName' | 'configEntry' | 'configEntries' | 'defaultGroup' | 'peering' | 'preparedQueries' | 'revocations'
>

export function writeOf(entry: ConfigEntry): Change {
  return { kind: entry.kind, name: configEntryName(entry), entry }
}

/**
 * Of several changes of one entry, the last applies. The result does not apply sameness groups and revocations to the changes, so use `entrySetOf`
 * to decide which calls pass.
 */
export function changedTables(tables: EntryTables, changes: readonly Change[]): EntryTables {
  const byKey = new Map(changes.map(each => [entryKey(each), each]))
  const byKind = Map.groupBy(byKey.values(), each => each.kind)
  const lists = new Map<ConfigEntryKind | undefined, Reading<ConfigEntry[]>>()

  function configEntry<K extends ConfigEntryKind>(kind: K, name: string): Reading<EntryOf<K> | undefined> {
    const stored = tables.configEntry(kind, name)
    const change = byKind.has(kind) && byKey.get(entryKey({ kind, name }))
    return change ? { ...stored, value: change.entry as EntryOf<K> | undefined } : stored
  }
  function changedList(kind: ConfigEntryKind | undefined): Reading<ConfigEntry[]> {
    const stored = tables.configEntries(kind)
    const changed = kind ? byKind.get(kind) : [...byKey.values()]
    if (!changed) return stored
    const others = stored.value.filter(each => !byKey.has(entryKey(writeOf(each))))
    return { ...stored, value: [...others, ...changed.flatMap(each => each.entry ?? [])] }
  }
  // A list must stay the same array, because readers index it by its identity.
  const configEntries = ((kind?: ConfigEntryKind) => lists.getOrInsertComputed(kind, changedList)) as EntryTables['configEntries']
  return {
    partitionName: tables.partitionName,
    configEntry,
    configEntries,
    defaultGroup: () => ({ ...tables.defaultGroup(), value: configEntries('sameness-group').value.find(each => each.defaultForFailover) }),
    peering: name => tables.peering(name),
    preparedQueries: () => tables.preparedQueries(),
    revocations: () => tables.revocations(),
  }
}

/** The tables of a new partition, for validating entries without a server. */
export function emptyTables(partitionName: string): EntryTables {
  const none = () => ({ value: undefined, index: 1, topics: [] })
  const empty = () => ({ value: [], index: 1, topics: [] })
  return {
    partitionName,
    configEntry: none,
    configEntries: empty,
    defaultGroup: none,
    peering: none,
    preparedQueries: empty,
    revocations: () => ({ ...none(), value: Revocations.none }),
  }
}

/** Returns the present entries in a form that later writes do not change, for work that takes several turns of the event loop. */
export function snapshotOf(tables: EntryTables): EntryTables {
  const revocations = tables.revocations()
  const others = {
    peering: (name: string) => tables.peering(name),
    preparedQueries: () => tables.preparedQueries(),
    revocations: () => revocations,
  }
  return changedTables({ ...emptyTables(tables.partitionName), ...others }, tables.configEntries().value.map(writeOf))
}

export function entrySetOf(tables: EntryTables): EntrySet {
  return new EntrySet(tables.configEntries().value, tables.partitionName, tables.revocations().value, membershipOf(tables).hasPeering)
}

export function membershipOf(tables: Pick<Tables, 'configEntries' | 'peering'>, reads = new ReadSet()): Required<Membership> {
  return {
    groups: () => reads.read(tables.configEntries('sameness-group')),
    hasPeering: name => reads.read(tables.peering(name)) !== undefined,
  }
}

export function storedEntriesOf(
  tables: Pick<Tables, 'partitionName' | 'configEntry' | 'configEntries' | 'peering'>,
  datacenter: string,
): Entries {
  const get: Entries['get'] = (kind, name) => tables.configEntry(kind, name).value
  const names: Entries['names'] = kind => tables.configEntries(kind).value.map(configEntryName)
  return { partition: tables.partitionName, datacenter, get, names, ...membershipOf(tables) }
}
