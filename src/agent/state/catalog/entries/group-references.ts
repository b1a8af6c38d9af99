/** Keeps sameness groups and the entries that name them consistent: a group in use is not deleted, and only one group is the default. */
import { MeshError } from '../../../../lib/errors.ts'
import { listed } from '../../../../lib/text/listed.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { isSameName, nameKey } from '../../../../mesh/names/service-name.ts'
import { groupReferringKinds, groupsNamedBy } from '../../../../mesh/sharing/group-expansion.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import type { EntryTables } from './changed-tables.ts'

export function entriesNaming(group: string, tables: Pick<EntryTables, 'configEntries'>): ConfigEntry[] {
  const all = groupReferringKinds.flatMap((kind): ConfigEntry[] => tables.configEntries(kind).value)
  return all.filter(entry => groupsNamedBy(entry).includes(nameKey(group)))
}

/** Throws if the group may not be written or deleted. `tables` has the entries as they are after that change. */
export function demandGroupChange(name: string, tables: EntryTables): void {
  const next = tables.configEntry('sameness-group', name).value
  const rival = next?.defaultForFailover && tables.configEntries(next.kind).value.find(each => each.defaultForFailover && each !== next)
  if (rival)
    throw new MeshError('invalid', `only one sameness group may set DefaultForFailover; first remove it from sameness-group/${rival.name}`)
  if (next) return
  const queries = tables.preparedQueries().value.filter(each => isSameName(each.service.samenessGroup, name))
  const users = [
    ...entriesNaming(name, tables).map(each => `${each.kind}/${configEntryName(each)}`),
    ...queries.map(each => `the prepared query ${each.name || each.id}`),
  ]
  if (users.length > 0) throw new MeshError('invalid', `cannot delete the sameness-group ${name}; first remove it from ${listed(users)}`)
}
