/**
 * The config entries from which a change of imports or shares (exports plus intentions) is computed. Reading an entry adds the condition
 * that it is unchanged at the commit.
 */
import type { Revocations } from '../../../../mesh/revocation/revocations.ts'
import { routedEntries } from '../../../../mesh/access/partner-access.ts'
import { claimsOf, sourceMeta, withClaims } from '../../../../mesh/sharing/claims.ts'
import { asWritten, expanded } from '../../../../mesh/sharing/group-expansion.ts'
import type { ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import type { SamenessGroup } from '../../../../mesh/config/sameness-group.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import type { ItemEntry, ItemKind } from '../../../../mesh/sharing/entry-items.ts'
import type { ShareEntries } from '../../../../mesh/sharing/shares.ts'
import type { Suspension } from '../../../../mesh/sharing/suspension.ts'
import type { Compare } from '../../store/store.ts'
import { unchanged } from '../commit.ts'
import { keys } from '../keys.ts'
import type { Tables } from '../tables/tables.ts'
import { storedEntriesOf } from './changed-tables.ts'

/** `exports` and `intentions` have their sameness groups expanded. */
export interface ChangeView extends ShareEntries {
  revocations: Revocations
  /** Returns the entry as it is stored. */
  entry<K extends ItemKind>(kind: K, name: string): EntryOf<K> | undefined
  expand: <E extends ItemEntry | undefined>(entry: E) => E
  suspension(peer: string): Suspension | undefined
}

/** A write of a config entry, or its deletion if `entry` is undefined. */
export interface EntryChange {
  kind: ItemKind
  name: string
  entry: ItemEntry | undefined
}

/** `nextGroup` replaces the stored sameness group of its name. */
export function changeView(tables: Tables, compare = new Map<string, Compare>(), nextGroup?: SamenessGroup): ChangeView {
  function read<T extends { modifyIndex: number }>(key: string, record: T | undefined): T | undefined {
    compare.set(key, unchanged(key, record))
    return record
  }
  function entry<K extends ItemKind>(kind: K, name: string): EntryOf<K> | undefined {
    const stored = read<ItemEntry>(keys.configEntry(kind, name), asWritten(tables.configEntry<ItemKind>(kind, name).value))
    // An entry from Kubernetes before format 6 has no explicit claims (marks of the resources that own its items). Record the
    // implied claims now, so that they do not extend to the items that this change adds.
    const isImplied = stored?.meta?.[sourceMeta] !== undefined && !('claims' in stored)
    return (isImplied ? withClaims(stored, claimsOf(stored)) : stored) as EntryOf<K> | undefined
  }
  const partition = tables.partitionName
  function get<K extends ConfigEntryKind>(kind: K, name: string): EntryOf<K> | undefined {
    if (kind === nextGroup?.kind && isSameName(name, nextGroup.name)) return nextGroup as EntryOf<K>
    return read(keys.configEntry(kind, name), tables.configEntry(kind, name).value)
  }
  const expand: ChangeView['expand'] = each => expanded(each, { partition, get })
  return {
    partition,
    revocations: tables.revocations().value,
    entry,
    expand,
    samenessGroup: name => get('sameness-group', name),
    suspension: peer =>
      read(
        keys.suspension(peer),
        tables.suspensions().value.find(each => each.peer === peer),
      ),
    exports: expand(entry('exported-services', partition)),
    intentions: name => expand(entry('service-intentions', name)),
    resolver: name => tables.configEntry('service-resolver', name).value,
    defaults: name => tables.configEntry('service-defaults', name).value,
    protocol: name => tables.protocol(name).value,
    isService: name =>
      [tables.instances(name), tables.connectInstances(name)].some(each => each.value.length > 0) ||
      (['service-router', 'service-splitter'] as const).some(kind => tables.configEntry(kind, name).value),
  }
}

/** Adds the stored routes to a view, for code that decides which calls pass. The routes add no condition to the commit. */
export function withRoutes(view: ChangeView, tables: Tables, datacenter: string): ChangeView {
  const { chain } = routedEntries((kind, name) => tables.configEntry(kind, name).value, storedEntriesOf(tables, datacenter))
  return { ...view, chain }
}
