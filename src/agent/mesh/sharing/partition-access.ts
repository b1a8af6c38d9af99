/** Ends the access of a partition that is being deleted. */
import { MeshError } from '../../../lib/errors.ts'
import { withoutPartition } from '../../../mesh/access/partition-removal.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { EntryDeletion, EntryWrite } from '../../state/catalog/entries/entry-writer.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/** Removes `partition` from the exports, intentions and sameness groups of another one. Throws if those change meanwhile. */
export async function removePartitionAccess(
  partition: string,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
): Promise<void> {
  const [writes, deletions]: [EntryWrite[], EntryDeletion[]] = [[], []]
  for (const kind of ['exported-services', 'service-intentions', 'sameness-group'] as const)
    for (const stored of tables.configEntries(kind).value.map(asWritten)) {
      const [entry, cas] = [withoutPartition(stored, partition), stored.modifyIndex]
      if (!entry) deletions.push({ kind, name: stored.name, cas })
      else if (entry !== stored) writes.push({ entry, cas })
    }
  if (writes.length + deletions.length > 0 && !(await configEntries.writeAll(writes, deletions)))
    throw new MeshError('conflict', `the entries of the partition ${tables.partitionName} have changed meanwhile`)
}
