/** Keeps sameness groups and the entries that name them consistent: no entry names a missing group, and only one group is the default. */
import { MeshError } from '../../../../lib/errors.ts'
import { listed } from '../../../../lib/text/listed.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import type { SamenessGroup } from '../../../../mesh/config/sameness-group.ts'
import { isSameName, nameKey } from '../../../../mesh/names/service-name.ts'
import { groupReferringKinds, groupsNamedBy } from '../../../../mesh/sharing/group-expansion.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import type { Compare, CompareRange } from '../../store/store.ts'
import { unchanged } from '../commit.ts'
import { keys } from '../keys.ts'
import type { Tables } from '../tables/tables.ts'

export function entriesNaming(group: string, tables: Pick<Tables, 'configEntries'>): ConfigEntry[] {
  const all = groupReferringKinds.flatMap((kind): ConfigEntry[] => tables.configEntries(kind).value)
  return all.filter(entry => groupsNamedBy(entry).includes(nameKey(group)))
}

/** Throws if the entry names a group that does not exist. Returns the conditions under which the check holds. */
export function demandGroups(entry: ConfigEntry, tables: Tables): Compare[] {
  return groupsNamedBy(entry).map(name => {
    const group = tables.configEntry('sameness-group', name).value
    if (group) return unchanged(keys.configEntry('sameness-group', name), group)
    throw new MeshError('invalid', `there is no sameness-group ${JSON.stringify(name)}; write that entry first`)
  })
}

/** Throws if the group may not be written, or deleted if `next` is undefined. */
export function demandGroupChange(name: string, next: SamenessGroup | undefined, tables: Tables): void {
  const rival = next?.defaultForFailover && tables.defaultGroup().value
  if (rival && !isSameName(rival.name, name))
    throw new MeshError('invalid', `only one sameness group may set DefaultForFailover; first remove it from sameness-group/${rival.name}`)
  if (next) return
  const queries = tables.preparedQueries().value.filter(each => isSameName(each.service.samenessGroup, name))
  const users = [
    ...entriesNaming(name, tables).map(each => `${each.kind}/${configEntryName(each)}`),
    ...queries.map(each => `the prepared query ${each.name || each.id}`),
  ]
  if (users.length > 0) throw new MeshError('invalid', `cannot delete the sameness-group ${name}; first remove it from ${listed(users)}`)
}

/**
 * The condition that no config entry was written since the tables' revision. A change of a group depends on entries that do not name it
 * yet, which another server may write at the same time.
 */
export function noEntryWritten(tables: Tables): CompareRange {
  return { from: 'config/', to: 'config0', notAfter: tables.revision }
}
