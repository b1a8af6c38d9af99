/** Describes what a restore means for guests, the partners that call with client certificates. They are not notified of a change. */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { fingerprintOf } from '../../../lib/tls/fingerprint.ts'
import type { Guest } from '../../../mesh/peering/guest.ts'

/** A peering that has not ended, before the restore and in the backup. */
export interface RestoredPeering {
  name: string
  /** Empty, or the flag that selects its partition. */
  flag: string[]
  /** True if the restore leaves the peering as it is. */
  isKept: boolean
  present: { guest?: Guest | undefined } | undefined
  saved: { guest?: Guest | undefined } | undefined
}

export function guestNotes(peerings: readonly RestoredPeering[]): AdviceText[] {
  const removed = peerings.filter(({ isKept, present, saved }) => !isKept && present?.guest && !saved).map(each => each.name)
  return [
    ...(removed.length > 0 ? [`These guests are not in the backup, so their calls now fail: ${listed(removed)}. Create them again.`] : []),
    ...peerings.flatMap(closedCredentials),
  ]
}

/** Lists the credentials of the backup that stay removed. */
function closedCredentials({ name, flag, isKept, present, saved }: RestoredPeering): AdviceText | [] {
  if (!isKept || !present?.guest || !saved?.guest) return []
  const remaining = credentialsOf(present.guest)
  const removed = [...credentialsOf(saved.guest)].flatMap(([value, what]) => (remaining.has(value) ? [] : `${what} (${value})`))
  if (removed.length === 0) return []
  return advised`Stays closed: the guest ${name} with ${listed(removed)}. To add a certificate again: ${isthmus`guest update ${name} --caller NAME=@FILE ${flag}`}`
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
