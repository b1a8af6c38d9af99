/**
 * Reads the state of a share from its intention source. Servers record an expiry in stored fields and in the source's description, because
 * Consul's API and data before format 10 have only that text. No other file interprets it, and only the exact form that servers write counts.
 */
import type { IntentionSource } from '../config/intention-entry.ts'

/** `audited` is a denial in audit mode, which lets calls through. */
export type ShareState = 'active' | 'expired' | 'denied' | 'audited' | 'export-only' | 'suspended'

/** An intention source with the fields that are only stored. No API shows or accepts them. */
export type StoredSource = IntentionSource & {
  /** The former terms, on the denial that has replaced an expired source. */
  beforeExpiry?: (Pick<IntentionSource, 'action' | 'permissions' | 'description'> & { members?: string[] }) | undefined
  /** On that denial: when the source expired, in RFC 3339, and whether the operator has denied the caller too. */
  expiredAt?: string | undefined
  isAlsoDenied?: boolean | undefined
  /** Marks a denial that `unshare` has written. Audit mode does not apply to it. */
  isRevoked?: boolean | undefined
  /** The sameness group that the source is derived from (group-expansion.ts). Such a source is never stored. */
  viaGroup?: string | undefined
}

type Described = Pick<StoredSource, 'action' | 'description' | 'expiredAt' | 'isAlsoDenied'>

const expiredForm = /^expired at (\d{4}-\d\d-\d\dT\S+) \((.*)\)$/s

export function expiredDescription(at: string, terms: string): string {
  return `expired at ${at} (${terms})`
}

/** Reads an expiry without the stored fields: one from before format 10, or a copy in the form of Consul's API. */
function describedExpiry({ action, description = '' }: Described): { at: string; terms: string } | undefined {
  const [, at, terms = ''] = (action === 'deny' && expiredForm.exec(description)) || []
  return at === undefined || Number.isNaN(Date.parse(at)) ? undefined : { at, terms }
}

function expiredAtOf(source: Described): string | undefined {
  return source.action === 'deny' ? (source.expiredAt ?? describedExpiry(source)?.at) : undefined
}

/** True once a server has recorded the expiry. */
export function hasExpired(source: Described): boolean {
  return expiredAtOf(source) !== undefined
}

/** Returns when the source expires, or when it expired, in RFC 3339. */
export function expiryOf(source: Described & Pick<IntentionSource, 'expiresAt'>): string | undefined {
  return expiredAtOf(source) ?? source.expiresAt
}

/** True for an expired source without `beforeExpiry` that had allowed all requests. Other terms are abridged. */
export function hadAllowedAll(source: Described): boolean {
  return describedExpiry(source)?.terms.split(';')[0] === 'all'
}

/** True for an expired source that the operator has also denied. */
export function wasDenied(source: Described): boolean {
  return hasExpired(source) && (source.isAlsoDenied ?? describedExpiry(source)?.terms.startsWith('denied') === true)
}

/** Records the operator's denial of an expired source, so that `unshare` does not remove it. */
export function withDenial(expired: StoredSource): StoredSource {
  if (wasDenied(expired)) return expired
  // `wasDenied` looks for the word at the beginning of the terms.
  return { ...expired, isAlsoDenied: true, description: expired.description!.replace('(', '(denied; ') }
}

/** Consul's API has no field for a revocation, so its description carries it through a file, to a cluster that no longer stores it. */
export const revokedDescription = 'revoked by isthmus'

export function isRevocation({ action, isRevoked }: StoredSource): boolean {
  return action === 'deny' && isRevoked === true
}

/** Restores the fields that the API does not show, if `source` is a copy of `stored` that a client has written back. */
export function withStoredTerms(source: IntentionSource, stored: StoredSource | undefined): StoredSource {
  const isCopy = source.description === revokedDescription || (stored !== undefined && isRevocation(stored))
  if (isCopy && source.action === 'deny') return { ...source, isRevoked: true }
  if (!stored?.beforeExpiry || source.action !== 'deny' || source.description !== stored.description) return source
  const { beforeExpiry, expiredAt, isAlsoDenied } = stored
  return { ...source, beforeExpiry, ...(expiredAt && { expiredAt }), ...(isAlsoDenied && { isAlsoDenied }) }
}
