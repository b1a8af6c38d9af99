/**
 * Recovers the terms (such as paths and methods) of an expired share, an intention for a peer's caller, from the audit log. Only the audit
 * record of the expiry itself is used, and only if nothing in it was redacted.
 */
import * as z from 'zod'
import { decode } from '../../../lib/shape.ts'
import { IntentionSource, type ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { deniedIfExpired, hasLostTerms, isCaller } from '../../../mesh/sharing/shares.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { withStoredTerms } from '../../../mesh/sharing/share-state.ts'

export interface RecordedChange {
  Name: string
  Before?: unknown
  After?: unknown
}

const Recorded = z.looseObject({ sources: z.array(IntentionSource).default([]) })

/** `history` has the changes of service-intentions entries, oldest first. Returns the entry to store, if it exists. */
export function withRecordedTerms(entry: ServiceIntentions | undefined, history: readonly RecordedChange[]): ServiceIntentions[] {
  if (entry === undefined) return []
  const changes = history.filter(each => isSameName(each.Name, entry.name))
  return [{ ...entry, sources: entry.sources.map(each => (hasLostTerms(each) ? recovered(each, changes) : each)) }]
}

function recovered(expired: IntentionSource, changes: readonly RecordedChange[]): IntentionSource {
  const sourceIn = (value: unknown) => {
    const decoded = decode(Recorded, value)
    return decoded.ok ? decoded.value.sources.find(each => isCaller(each, { name: expired.name, peer: expired.peer ?? '' })) : undefined
  }
  const expiry = changes.findLast(
    ({ Before, After }) => sourceIn(After)?.description === expired.description && sourceIn(Before)?.expiresAt,
  )
  const former = expiry && sourceIn(expiry.Before)
  if (former === undefined || JSON.stringify(former).includes('(hidden)')) return expired
  return withStoredTerms(expired, deniedIfExpired(former, Number.MAX_VALUE))
}
