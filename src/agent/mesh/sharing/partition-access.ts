/** Ends the access of a partition that is being deleted, so that a new one of its name inherits none. Its denials stay. */
import { MeshError } from '../../../lib/errors.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { grantsAccess } from '../../../mesh/sharing/shares.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { EntryDeletion, EntryWrite } from '../../state/catalog/entries/entry-writer.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/** Removes `partition` from the exports, intentions and sameness groups of another one. Throws if those change meanwhile. */
export async function removePartitionAccess(
  partition: string,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
): Promise<void> {
  const isOf = (origin: { peer?: string | undefined; partition?: string | undefined }) => !origin.peer && origin.partition === partition
  const [writes, deletions]: [EntryWrite[], EntryDeletion[]] = [[], []]
  const replace = (entry: ConfigEntry & { name: string }, isEmpty: boolean) => {
    const { kind, name, modifyIndex: cas } = entry
    if (isEmpty) deletions.push({ kind, name, cas })
    else writes.push({ entry, cas })
  }
  for (const entry of tables.configEntries('exported-services').value.map(asWritten)) {
    if (!entry.services.some(row => row.consumers.some(isOf))) continue
    const services = entry.services
      .map(row => ({ ...row, consumers: row.consumers.filter(each => !isOf(each)) }))
      .filter(row => row.consumers.length > 0)
    replace({ ...entry, services }, services.length === 0 && !entry.meta)
  }
  for (const entry of tables.configEntries('service-intentions').value.map(asWritten)) {
    const sources = entry.sources.filter(each => !isOf(each) || !grantsAccess(each))
    if (sources.length < entry.sources.length) replace({ ...entry, sources }, sources.length === 0)
  }
  for (const entry of tables.configEntries('sameness-group').value)
    if (entry.members.some(isOf)) replace({ ...entry, members: entry.members.filter(each => !isOf(each)) }, false)
  if (writes.length + deletions.length > 0 && !(await configEntries.writeAll(writes, deletions)))
    throw new MeshError('conflict', `the entries of the partition ${tables.partitionName} have changed meanwhile`)
}
