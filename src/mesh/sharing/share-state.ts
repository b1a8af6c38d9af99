/**
 * Reads the state of a share from its intention source. Servers record an expiry in the source's description, which earlier releases read
 * too. No other file interprets that text, and only the exact form that servers write counts.
 */
import type { IntentionSource } from '../config/intention-entry.ts'

/** `audited` is a denial in audit mode, which lets calls through. */
export type ShareState = 'active' | 'expired' | 'denied' | 'audited' | 'export-only' | 'suspended'

/** An intention source with the fields that are only stored. No API shows or accepts them, and earlier releases ignore them. */
export type StoredSource = IntentionSource & {
  /** The former terms, on the denial that has replaced an expired source. */
  beforeExpiry?: (Pick<IntentionSource, 'action' | 'permissions' | 'description'> & { members?: string[] }) | undefined
  /** Marks a denial that `unshare` has written. Audit mode does not apply to it. */
  isRevoked?: boolean | undefined
  /** The sameness group that the source is derived from (group-expansion.ts). Such a source is never stored. */
  viaGroup?: string | undefined
}

type Described = Pick<IntentionSource, 'action' | 'description'>

const expiredForm = /^expired at (\d{4}-\d\d-\d\dT\S+) \((.*)\)$/s

export function expiredDescription(at: string, terms: string): string {
  return `expired at ${at} (${terms})`
}

function recordedExpiry({ action, description = '' }: Described): { at: string; terms: string } | undefined {
  const [, at, terms = ''] = (action === 'deny' && expiredForm.exec(description)) || []
  return at === undefined || Number.isNaN(Date.parse(at)) ? undefined : { at, terms }
}

/** True once a server has recorded the expiry. */
export function hasExpired(source: Described): boolean {
  return recordedExpiry(source) !== undefined
}

/** Returns when the source expires, or when it expired, in RFC 3339. */
export function expiryOf(source: Described & Pick<IntentionSource, 'expiresAt'>): string | undefined {
  return recordedExpiry(source)?.at ?? source.expiresAt
}

/** True for an expired source that had allowed all requests. Other terms are abridged in the description, and cannot be read back. */
export function hadAllowedAll(source: Described): boolean {
  return recordedExpiry(source)?.terms.split(';')[0] === 'all'
}

/** True for an expired source that the operator has also denied. */
export function wasDenied(source: Described): boolean {
  return recordedExpiry(source)?.terms.startsWith('denied') === true
}

/** Records the operator's denial of an expired source, so that `unshare` does not remove it. */
export function withDenial(expired: IntentionSource): IntentionSource {
  const { at, terms } = recordedExpiry(expired)!
  return wasDenied(expired) ? expired : { ...expired, description: expiredDescription(at, `denied; ${terms}`) }
}

export function isRevocation({ action, isRevoked }: StoredSource): boolean {
  return action === 'deny' && isRevoked === true
}

/** Restores the fields that the API does not show, if `source` is a copy of `stored` that a client has written back. */
export function withStoredTerms(source: IntentionSource, stored: StoredSource | undefined): StoredSource {
  if (stored && isRevocation(stored) && source.action === 'deny') return { ...source, isRevoked: true }
  const isCopy = stored?.beforeExpiry && hasExpired(source) && source.description === stored.description
  return isCopy ? { ...source, beforeExpiry: stored.beforeExpiry } : source
}
