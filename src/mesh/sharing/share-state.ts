/**
 * Reads the state of a share from its intention source. Servers record an expiry in stored fields and in the source's description, because
 * Consul's API and data before format 10 have only that text. No other file interprets it, and only the exact form that servers write counts.
 */
import type { IntentionSource, ServiceIntentions } from '../config/intention-entry.ts'
import type { Revocation } from '../revocation/revocation.ts'

/** `audited` is a denial in audit mode, which lets calls through. */
export type ShareState = 'active' | 'expired' | 'denied' | 'audited' | 'export-only' | 'suspended'

/** An intention source with the fields that are only stored. No API shows or accepts them. */
export type StoredSource = IntentionSource & {
  /** The former terms, on the denial that has replaced an expired source. */
  beforeExpiry?: (Pick<IntentionSource, 'action' | 'permissions' | 'description'> & { members?: string[] }) | undefined
  /** On that denial: when the source expired, in RFC 3339, and whether the operator has denied the caller too. */
  expiredAt?: string | undefined
  isAlsoDenied?: boolean | undefined
  /** Marks a strict denial (`isStrictDenial`). */
  ignoresAudit?: boolean | undefined
  /** Marks a strict denial by which release 0.6.0 enforces a revocation, until the migration has stored that revocation. */
  isRevoked?: boolean | undefined
  /** The sameness group that the source is derived from (group-expansion.ts). Such a source is never stored. */
  viaGroup?: string | undefined
  /** The revocation that this denial is derived from (authorization/derived-denials.ts). Such a source is never stored. */
  revocation?: Revocation | undefined
  /** Set on a copy that keeps a derived denial from closing another caller. The copy keeps the settings of its original's entry. */
  copiedFrom?: Pick<ServiceIntentions, 'name' | 'jwt' | 'meta'> | undefined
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

/** Consul's API has no field for a strict denial, so its description carries that through a file. */
export const revokedDescription = 'revoked by isthmus'

/** True for a denial that isthmus has made to end access. It also holds in audit mode, and against the sources of sameness groups. */
export function isStrictDenial({ action, ignoresAudit, isRevoked }: StoredSource): boolean {
  return action === 'deny' && Boolean(ignoresAudit ?? isRevoked)
}

/** True for a source that only the revocations have added to an entry. */
export function isDerived({ revocation, copiedFrom }: StoredSource): boolean {
  return revocation !== undefined || copiedFrom !== undefined
}

/** Restores the fields that the API does not show, if `source` is a copy of `stored` that a client has written back. */
export function withStoredTerms(source: IntentionSource, stored: StoredSource | undefined): StoredSource {
  const isCopy = source.description === revokedDescription || (stored !== undefined && isStrictDenial(stored))
  if (isCopy && source.action === 'deny') return { ...source, ...(stored?.isRevoked ? { isRevoked: true } : { ignoresAudit: true }) }
  if (!stored?.beforeExpiry || source.action !== 'deny' || source.description !== stored.description) return source
  const { beforeExpiry, expiredAt, isAlsoDenied } = stored
  return { ...source, beforeExpiry, ...(expiredAt && { expiredAt }), ...(isAlsoDenied && { isAlsoDenied }) }
}
