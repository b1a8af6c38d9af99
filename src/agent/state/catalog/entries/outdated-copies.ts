/** Refuses a write of an entry that was read before its last change, if writing that copy would open access. */
import { MeshError } from '../../../../lib/errors.ts'
import { advised, isthmus } from '../../../../lib/text/advice.ts'
import type { Change } from '../../../../mesh/access/entry-changes.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import { entryKey } from '../../../../mesh/validation/entry-set.ts'
import { changedTables, entrySetOf, snapshotOf, writeOf } from './changed-tables.ts'
import type { EntryStore } from './entry-store.ts'
import type { EntryWrite } from './entry-writer.ts'
import type { StoredChange } from './write-steps.ts'

interface OutdatedCopy {
  given: ConfigEntry
  stored: ConfigEntry
}

export function versionOf({ stored }: OutdatedCopy): string {
  return `${entryKey(writeOf(stored))} ${stored.modifyIndex}`
}

/** Returns the writes that change an entry, and were read from this cluster before the last change of that entry. */
export function outdatedCopies(writes: readonly EntryWrite[], changes: readonly StoredChange[]): OutdatedCopy[] {
  const changed = new Map(changes.map(each => [entryKey(each), each.before]))
  return writes.flatMap(({ entry: given, cas }) => {
    const stored = cas === undefined && given.modifyIndex > 0 && changed.get(entryKey(writeOf(given)))
    return stored && given.createIndex === stored.createIndex && given.modifyIndex < stored.modifyIndex ? { given, stored } : []
  })
}

export async function refuseOpeningCopies(
  copies: readonly OutdatedCopy[],
  changes: readonly Change[],
  { tables, hooks }: EntryStore,
): Promise<void> {
  const after = changedTables(snapshotOf(tables), changes)
  for (const { given, stored } of copies) {
    const kept = writeOf(stored)
    if (await hooks.opensAccess([entrySetOf(changedTables(after, [kept])), entrySetOf(after)], [kept])) throw outdatedCopy(given, stored)
  }
}

function outdatedCopy(given: ConfigEntry, stored: ConfigEntry): MeshError {
  const read = isthmus`config read --kind ${given.kind} --name ${configEntryName(given)}`
  return new MeshError(
    'conflict',
    advised`the entry has changed since this copy was read (ModifyIndex ${String(given.modifyIndex)}, now ${String(stored.modifyIndex)}), and writing the copy could open access. Nothing was changed. Repeat your edit on the output of: ${read}`,
  )
}
