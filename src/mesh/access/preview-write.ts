/** Computes the config entries that a write would leave, for `whatif`, with the revocations that would apply to them. */
import { plainText } from '../../lib/text/advice.ts'
import type { ConfigEntry } from '../config/config-entry.ts'
import { revocationsForRemoval } from './group-removal.ts'
import { staysClosedNotes } from './revocation-text.ts'
import { WrittenAccess } from './written-access.ts'
import { configEntryName } from '../validation/config-entry-check.ts'
import type { EntryName, EntrySet } from '../validation/entry-set.ts'
import { entriesIn } from './entry-changes.ts'

interface Write {
  write: readonly ConfigEntry[]
  remove: readonly EntryName[]
  datacenter: string
}

/** The notes name the revoked calls that stay closed. */
export function previewWrite(stored: EntrySet, { write, remove, datacenter }: Write): { after: EntrySet; notes: string[] } {
  const { partition, revocations } = stored
  const added = write.flatMap(next =>
    next.kind === 'sameness-group' ? revocationsForRemoval(entriesIn(stored, datacenter), next, revocations) : [],
  )
  const after = stored.changed(write, remove).withRevocations(revocations.adding(added))
  const written = [...write.map(entry => ({ kind: entry.kind, name: configEntryName(entry) })), ...remove]
  const closed = new WrittenAccess(entriesIn(after, datacenter)).revokedGrants(revocations, written)
  return { after, notes: staysClosedNotes(closed, revocations, partition).map(plainText) }
}
