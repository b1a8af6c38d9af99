/** Describes revocations for the operator, with the commands that lift them. */
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'
import { listed } from '../../lib/text/listed.ts'
import { callerText, serviceText } from './access-text.ts'
import { originOfKey } from '../authorization/effective-access.ts'
import type { Call, Revocation } from '../revocation/revocation.ts'

export function callText({ kind, service, peer, caller }: Call): string {
  return kind === 'import'
    ? `the import of ${service}@${peer} for ${caller}`
    : `${serviceText(service)} for ${callerText({ ...originOfKey(peer), name: caller })}`
}

export function revokedCallsText(revocation: Revocation): string {
  const except = revocation.except?.map(each => callText({ ...each, kind: revocation.kind }))
  return `${callText(revocation)}${except ? `, except ${listed(except, 10)}` : ''}`
}

/** Returns the command that lifts the revocation for a call, with `flags`. `own` is the partition of the called service. */
export function liftCommand({ kind, service, peer: origin, caller }: Call, own: string, flags: string[] = []): AdviceText {
  if (kind === 'import') return isthmus`import ${`${service}@${origin}`} --for ${caller} ${flags}`
  const { peer, partition = own } = originOfKey(origin)
  return isthmus`unshare ${service} --with ${peer ? `${caller}@${peer}` : `${partition}/${caller}`} --lift ${flags}`
}

/** Limited, because all warnings for a write are sent in one HTTP header. */
const maxNotes = 5

export function staysClosedNotes(calls: Iterable<Call>, partition: string): AdviceText[] {
  const first: Call[] = []
  for (const call of calls) if (first.push(call) > maxNotes) break
  const notes = first
    .slice(0, maxNotes)
    .map(call => advised`${callText(call)} was revoked, and stays closed; to lift that, run: ${liftCommand(call, partition)}`)
  return first.length > maxNotes
    ? [...notes, advised`more revoked calls stay closed; "${isthmus`share`}" and "${isthmus`import`}" list them`]
    : notes
}
