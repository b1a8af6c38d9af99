/** Describes revocations for the operator, with the commands that lift them. */
import { IntentionSource } from '../config/intention-entry.ts'
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'
import { listed } from '../../lib/text/listed.ts'
import { callerText, serviceText } from './access-text.ts'
import { originOfKey } from '../authorization/effective-access.ts'
import { quotaText } from '../config/quotas.ts'
import { type Call, ownFormerTerms, type Revocation } from '../revocation/revocation.ts'
import type { Revocations } from '../revocation/revocations.ts'
import { accessText, reshareCommand } from '../sharing/shares.ts'
import { termsLine } from '../sharing/terms-line.ts'

export function callText({ kind, service, peer, caller }: Call): string {
  return kind === 'import'
    ? `the import of ${service}@${peer} for ${caller}`
    : `${serviceText(service)} for ${callerText({ ...originOfKey(peer), name: caller })}`
}

export function revokedCallsText(revocation: Revocation): string {
  const except = revocation.except?.map(each => callText({ ...each, kind: revocation.kind }))
  const scope = revocation.kind === 'share' && revocation.scope ? ` (as a part of ${callText({ ...revocation, ...revocation.scope })})` : ''
  return `${callText(revocation)}${scope}${except ? `, except ${listed(except, 10)}` : ''}`
}

/** Returns the command that revokes a call, with `flags`. `own` is the partition of the called service. */
export function revokeCommand({ kind, service, peer: origin, caller }: Call, own: string, flags: string[] = []): AdviceText {
  if (kind === 'import') return isthmus`unimport ${`${service}@${origin}`} --for ${caller} ${flags}`
  const { peer, partition = own } = originOfKey(origin)
  return isthmus`unshare ${service} --with ${peer ? `${caller}@${peer}` : `${partition}/${caller}`} ${flags}`
}

/** Returns the command that lifts the revocation for a call. */
export function liftCommand(call: Call, own: string, flags: string[] = []): AdviceText {
  const { kind, service, peer, caller } = call
  return kind === 'import'
    ? isthmus`import ${`${service}@${peer}`} --for ${caller} ${flags}`
    : revokeCommand(call, own, ['--lift', ...flags])
}

/** Like `liftCommand`, but shares the call again if a lift would discard the restrictions of the caller's own share. */
export function reopenCommand(call: Call, revocation: Revocation, partition: string): AdviceText {
  const { peer } = originOfKey(call.peer)
  return peer && ownFormerTerms(revocation, call)
    ? reshareCommand(call.service, { name: call.caller, peer }, revocation)
    : liftCommand(call, partition)
}

/** Warns of the restrictions that a lift has discarded with their revocations. */
export function discardedTermsNotes(lifted: readonly Revocation[]): string[] {
  return lifted
    .flatMap(revocation => {
      const former = ownFormerTerms(revocation, revocation)
      const terms =
        former && termsLine(accessText(IntentionSource.parse({ action: 'allow', ...former })), quotaText(former.limits), former.expiresAt)
      return terms ? `the former terms of ${callText(revocation)} (${terms}) no longer apply: the config entries decide` : []
    })
    .slice(0, maxNotes)
}

/** Limited, because all warnings for a write are sent in one HTTP header. */
const maxNotes = 5

export function staysClosedNotes(calls: Iterable<Call>, revocations: Revocations, partition: string): AdviceText[] {
  const first: Call[] = []
  for (const call of calls) if (first.push(call) > maxNotes) break
  const notes = first
    .slice(0, maxNotes)
    .map(
      call =>
        advised`${callText(call)} was revoked, and stays closed; to lift that, run: ${reopenCommand(call, revocations.closing(call)!, partition)}`,
    )
  return first.length > maxNotes
    ? [...notes, advised`more revoked calls stay closed; "${isthmus`share`}" and "${isthmus`import`}" list them`]
    : notes
}
