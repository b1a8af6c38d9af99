/** Shows the config entries as they would be after some writes, without copying the unchanged ones. */
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../config/config-entry.ts'
import { expanded } from '../sharing/group-expansion.ts'
import { configEntryName } from '../validation/config-entry-check.ts'
import { entryKey, type EntryName, type EntrySet } from '../validation/entry-set.ts'
import type { Membership } from '../routing/own-name.ts'

/** The config entries of one partition, with their sameness groups expanded. */
export interface Entries extends Membership {
  partition: string
  datacenter: string
  get: EntrySet['get']
  names: (kind: ConfigEntryKind) => string[]
}

/** A write of a config entry, or its deletion if `entry` is undefined. */
export interface Change extends EntryName {
  entry: ConfigEntry | undefined
}

export function entriesIn(set: Pick<EntrySet, 'partition' | 'get' | 'all'> & Membership, datacenter: string): Entries {
  const { partition, groups, hasPeering } = set
  return { partition, datacenter, groups, hasPeering, get: set.get.bind(set), names: kind => set.all(kind).map(configEntryName) }
}

/** The result has the entries as they are written, so it allows revoked calls. */
export function withChanges(base: Entries, changes: readonly Change[]): Entries {
  const changed = new Map(changes.map(each => [entryKey(each), each]))
  function get<K extends ConfigEntryKind>(kind: K, name: string): EntryOf<K> | undefined {
    const change = changed.get(entryKey({ kind, name }))
    return expanded(change ? change.entry : base.get(kind, name), { partition: base.partition, get }) as EntryOf<K> | undefined
  }
  const names: Entries['names'] = kind => [...base.names(kind), ...changes.flatMap(each => (each.kind === kind ? each.name : []))]
  return { ...base, get, names, groups: () => names('sameness-group').flatMap(name => get('sameness-group', name) ?? []) }
}
