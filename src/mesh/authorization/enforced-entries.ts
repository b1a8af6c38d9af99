/** Applies the revocations to config entries. Code that decides or reports access reads this form, and so needs no case for revocations. */
import type { ConfigEntryKind, EntryOf, ExportedServices } from '../config/config-entry.ts'
import { withDerivedDenials, type WrittenEntries } from './derived-denials.ts'
import type { Revocations } from '../revocation/revocations.ts'
import { type Withheld, withheldExports, withoutWithheld } from './withheld-exports.ts'

/** The entries must not change while the result is in use. Pass `withheld` if it is known. */
export function enforcedEntries(written: WrittenEntries, revocations: Revocations, withheld?: Withheld): WrittenEntries['get'] {
  if (revocations.all.length === 0) return written.get
  return <K extends ConfigEntryKind>(kind: K, name: string) => {
    if (kind === 'service-intentions') return withDerivedDenials(name, written.get, revocations) as EntryOf<K> | undefined
    const entry = written.get(kind, name)
    if (!entry || kind !== 'exported-services') return entry
    withheld ??= withheldExports(written, revocations)
    return withoutWithheld(entry as ExportedServices, withheld) as EntryOf<K>
  }
}
