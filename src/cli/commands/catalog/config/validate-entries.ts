/** Validates files of config entries without an agent, as the only entries of their partitions. */
import { emptyTables, writeOf } from '../../../../agent/state/catalog/entries/changed-tables.ts'
import { EntryChecks } from '../../../../agent/state/catalog/entries/entry-checks.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { partitionOfEntry } from '../../../../mesh/config/entry-partition.ts'
import { partitionOf } from '../../../../mesh/names/partition-name.ts'
import { entryNotes } from '../../../../mesh/validation/entry-notes.ts'
import { entryLabel, readEntry } from '../../../../mesh/validation/entry-set.ts'
import { type FileEntry, refuseDuplicates } from './documents.ts'

/** Only an agent knows its datacenter. With this one, a chain that names none is valid. */
const datacenter = 'dc1'

/** Returns the warnings, or throws with every problem. */
export function validateEntries(entries: readonly FileEntry[]): string[] {
  const warnings: string[] = []
  for (const [partition, some] of Map.groupBy(entries, each => partitionOf(partitionOfEntry(each.document)))) {
    refuseDuplicates(some)
    const problems: string[] = []
    const changes = some.flatMap(({ document, file }) => {
      const read = readEntry(document, partition)
      if (!read.ok) problems.push(`${file}: ${read.problem.trim()}`)
      return read.ok ? { ...writeOf(read.entry), entry: read.entry, file } : []
    })
    // An entry that cannot be read would cause further errors in those that need it.
    refuse(problems)
    const checks = new EntryChecks(emptyTables(partition), changes, datacenter)
    for (const change of changes) {
      const where = `${change.file}: ${entryLabel(change)}`
      const problem = checks.problemOf(change)
      if (problem) problems.push(`${where}: ${problem.message.trim()}`)
      warnings.push(...entryNotes(change.entry).map(note => `${where}: ${note}`))
    }
    refuse(problems)
  }
  return warnings
}

function refuse(problems: readonly string[]): void {
  if (problems.length > 0) throw new UserError(`Config validation failed:\n${problems.join('\n')}`)
}
