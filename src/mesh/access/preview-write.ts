/** Computes the config entries that a write would leave, for `whatif`: with the revocations that it would store, and those it cannot undo. */
import { plainText } from '../../lib/text/advice.ts'
import type { ConfigEntry } from '../config/config-entry.ts'
import { asWritten } from '../sharing/group-expansion.ts'
import { configEntryName } from '../validation/config-entry-check.ts'
import { entryKey, type EntryName, EntrySet } from '../validation/entry-set.ts'
import { revocationsForRemoval } from './group-removal.ts'
import { keepClosed, keptClosedNotes } from './keep-closed.ts'
import { routedEntries } from './partner-access.ts'
import { entriesIn, type Revocations } from './revocations.ts'

interface Write {
  write: readonly ConfigEntry[]
  remove: readonly EntryName[]
  datacenter: string
  revocations: Revocations
}

const nameOf = (entry: ConfigEntry): EntryName => ({ kind: entry.kind, name: configEntryName(entry) })

/** The notes name the revoked calls that stay closed. */
export function previewWrite(stored: EntrySet, { write, remove, datacenter, revocations }: Write): { after: EntrySet; notes: string[] } {
  const { partition } = stored
  const view = { ...routedEntries(stored.get.bind(stored), { partition, datacenter }), partition, samenessGroup: stored.samenessGroup }
  const denials = write.flatMap(next =>
    next.kind === 'sameness-group' ? revocationsForRemoval(view, next, stored.all('service-intentions')) : [],
  )
  const before = stored.changed(denials, [])
  const requested = before.changed(write, remove)
  const given = [...remove, ...write.map(nameOf)].map(({ kind, name }) => ({ kind, name, entry: asWritten(requested.get(kind, name)) }))
  const { changes, calls } = keepClosed(entriesIn(before, datacenter), given, revocations)
  const changed = new Set(changes.map(entryKey))
  const unchanged = [...before.entries()].filter(each => !changed.has(entryKey(nameOf(each))))
  return {
    after: new EntrySet([...unchanged, ...changes.flatMap(each => each.entry ?? [])], partition),
    notes: keptClosedNotes(calls, partition).map(plainText),
  }
}
