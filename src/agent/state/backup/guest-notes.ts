/**
 * Describes what a restore changes for guests, the partners that call with client certificates. A restore can bring back a certificate that
 * was removed because it leaked. It can also remove a newer certificate, and the partner is not notified of that.
 */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { fingerprintOf } from '../../../lib/tls/fingerprint.ts'
import type { Guest } from '../../../mesh/peering/guest.ts'

/** A peering that has not ended, before and after the restore. */
export interface RestoredPeering {
  name: string
  /** Empty, or the flag that selects its partition. */
  flag: string[]
  present: { guest?: Guest | undefined } | undefined
  saved: { guest?: Guest | undefined } | undefined
}

const maxNamed = 10

export function guestNotes(peerings: readonly RestoredPeering[]): AdviceText[] {
  const removed = peerings.filter(({ present, saved }) => present?.guest && !saved).map(each => each.name)
  const notes = peerings.flatMap(each => [...notesOf(each)])
  return [
    ...(removed.length > 0 ? [`These guests are not in the backup, so their calls now fail: ${listed(removed)}. Create them again.`] : []),
    ...notes.slice(0, maxNamed),
    ...(notes.length > maxNamed
      ? [advised`${String(notes.length - maxNamed)} more credentials of guests have changed; see: ${isthmus`audit`}`]
      : []),
  ]
}

function* notesOf({ name, flag, present, saved }: RestoredPeering): Generator<AdviceText> {
  if (!saved?.guest || !present) return
  if (!present.guest) {
    yield advised`The peer ${name} is a guest again: its peering fails, and its client certificates work. To repeat the conversion: ${isthmus`guest convert ${name} ${flag}`}`
    return
  }
  const [before, after] = [credentialsOf(present.guest), credentialsOf(saved.guest)]
  for (const [value, what] of after)
    if (before.get(value) !== what)
      yield advised`Open again: ${what} of the guest ${name}, as in the backup. To end it: ${isthmus`guest update ${name} --remove ${value} ${flag}`}`
  const lost = [...before].filter(([value, what]) => after.get(value) !== what).map(([value, what]) => `${what} (${value})`)
  if (lost.length > 0)
    yield advised`The guest ${name} is now refused with ${listed(lost)}. To add a certificate again: ${isthmus`guest update ${name} --caller NAME=@FILE ${flag}`}`
}

/** Returns a description of each credential, by the value that `guest update --remove` accepts for it. */
function credentialsOf({ cas, callers }: Guest): Map<string, string> {
  return new Map([
    ...cas.map(pem => [fingerprintOf(pem), 'a CA'] as const),
    ...callers.flatMap(({ name, certificates, subjectAltNames }) => [
      ...certificates.map(pem => [fingerprintOf(pem), `a certificate of ${name}`] as const),
      ...subjectAltNames.map(each => [each, `a name of ${name}`] as const),
    ]),
  ])
}
