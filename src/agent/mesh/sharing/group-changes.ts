/** Translates committed changes for the code that reports on access, which knows only peers and partitions. */
import { listsPeers } from '../../../mesh/config/changed-peers.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../mesh/config/config-entry.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { expanded, type GroupContext, groupsNamedBy } from '../../../mesh/sharing/group-expansion.ts'
import { isRevocation } from '../../../mesh/sharing/share-state.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import { entriesNaming } from '../../state/catalog/entries/group-references.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { CommittedChange } from '../../lib/actor.ts'

const kinds = new Set(['sameness-group', 'exported-services', 'service-intentions'])

/**
 * Returns the changes with their exports and intentions expanded. A change of a sameness group also becomes a change of each of those
 * entries that names it. The changes of one entry are merged into one.
 */
export function withGroupsExpanded(changes: readonly CommittedChange[], tables: Tables): CommittedChange[] {
  if (tables.configEntries('sameness-group').value.length === 0) return [...changes]
  const merged = new Map<string, CommittedChange>()
  const add = (change: CommittedChange) => {
    const key = keyOf(change.kind, configEntryName((change.before ?? change.after) as ConfigEntry))
    merged.set(key, { ...change, before: (merged.get(key) ?? change).before })
  }
  changes.filter(each => kinds.has(each.kind)).forEach(add)
  for (const { partition, before, after } of Array.from(merged.values()))
    for (const entry of [before, after].flatMap(each => dependentsOf(each as ConfigEntry | undefined, tables)))
      if (!merged.has(keyOf(entry.kind, configEntryName(entry)))) add({ kind: entry.kind, partition, before: entry, after: entry })
  const contextOf = (side: 'before' | 'after'): GroupContext => ({
    partition: tables.partitionName,
    get: <K extends ConfigEntryKind>(kind: K, name: string) => {
      const change = merged.get(keyOf(kind, name))
      return change ? (change[side] as EntryOf<K> | undefined) : tables.configEntry(kind, name).value
    },
  })
  const [former, present] = [contextOf('before'), contextOf('after')]
  return [
    ...changes.filter(each => !kinds.has(each.kind)),
    ...[...merged.values()]
      .filter(each => each.before ?? each.after)
      .map(({ kind, partition, before, after }) => ({
        kind,
        partition,
        before: expanded(before as ConfigEntry | undefined, former),
        after: expanded(after as ConfigEntry | undefined, present),
      })),
  ]
}

/** Returns the exports and intentions whose expansion depends on the entry. A revocation for all services beats their groups. */
function dependentsOf(entry: ConfigEntry | undefined, tables: Tables): ConfigEntry[] {
  if (entry?.kind === 'sameness-group') return entriesNaming(entry.name, tables).filter(listsPeers)
  if (entry?.kind !== 'service-intentions' || entry.name !== '*' || !entry.sources.some(isRevocation)) return []
  return tables.configEntries(entry.kind).value.filter(each => groupsNamedBy(each).length > 0)
}

function keyOf(kind: string, name: string): string {
  return `${kind}/${nameKey(name)}`
}
