/**
 * The secrets of a peering, and how they change. An acceptor stores only digests: a secret is shown once, in the peering token or in the
 * response to the secret exchange, and is only compared afterwards. The active secret stays valid until the new pending one is used,
 * because after a peering is established again, a Consul dialer first reconnects with the old secret.
 */
import { createHash, randomUUID, timingSafeEqual } from 'node:crypto'
import * as z from 'zod'
import { Locality } from '../../../mesh/catalog/node.ts'
import { type TokenRefusal, tokenRefusals } from '../../../mesh/peering/token-refusal.ts'

const maxFormer = 8

/** An acceptor's secrets, each as a SHA-256 digest in base64. */
export const AcceptorSecrets = z.object({
  role: z.literal('acceptor'),
  establishment: z.string().optional(),
  /** When the establishment secret expires. A token from before format 11 may lack it until a leader has started. */
  expiresAtMs: z.number().optional(),
  /** Whether the operator has confirmed that whoever redeems the token inherits the access of the name. */
  tokenInherits: z.boolean().optional(),
  pending: z.string().optional(),
  /** The `tokenInherits` of the token for which `pending` was issued. */
  pendingInherits: z.boolean().optional(),
  active: z.string().optional(),
  /** The latest establishment secrets that are no longer valid. They serve only to explain a refusal. */
  former: z.array(z.object({ digest: z.string(), cause: z.enum(tokenRefusals) })).optional(),
})
export type AcceptorSecrets = z.infer<typeof AcceptorSecrets>

/** A dialer needs its stream secret in the clear. The roots of its token are kept with it. */
export const DialerSecrets = z.object({
  role: z.literal('dialer'),
  /** The stream secret. It is absent until the exchange has succeeded, and the peering is not dialled without it. */
  stream: z.string().optional(),
  /**
   * The roots in the token. They verify the peer's servers if the peering has no server name or no roots of its own. Empty means plaintext.
   */
  tokenCa: z.array(z.string()),
  locality: Locality.optional(),
})
export type DialerSecrets = z.infer<typeof DialerSecrets>

export const PeeringSecrets = z.discriminatedUnion('role', [AcceptorSecrets, DialerSecrets])
export type PeeringSecrets = z.infer<typeof PeeringSecrets>

export function newSecret(): string {
  return randomUUID()
}

/** Stores the secret of a new token. An unused older token becomes invalid; streams are not disturbed. */
export function withToken(
  secrets: AcceptorSecrets | undefined,
  establishment: string,
  expiresAtMs?: number,
  inherits = false,
): AcceptorSecrets {
  const { expiresAtMs: _former, tokenInherits: _confirmed, ...kept } = secrets ?? {}
  return {
    ...kept,
    role: 'acceptor',
    establishment: digest(establishment),
    ...(secrets && retired(secrets, 'replaced')),
    ...(expiresAtMs !== undefined && { expiresAtMs }),
    ...(inherits && { tokenInherits: true }),
  }
}

/** Replaces the establishment secret by a new pending one. Returns undefined when `offered` is wrong. */
export function exchange(secrets: AcceptorSecrets | undefined, offered: string, pending: string): AcceptorSecrets | undefined {
  if (!secrets || !matches(secrets.establishment, offered)) return undefined
  return {
    role: 'acceptor',
    active: secrets.active,
    pending: digest(pending),
    ...(secrets.tokenInherits && { pendingInherits: true }),
    ...retired(secrets, 'used'),
  }
}

function retired({ establishment, former = [] }: AcceptorSecrets, cause: TokenRefusal): Pick<AcceptorSecrets, 'former'> {
  return establishment ? { former: [...former, { digest: establishment, cause }].slice(-maxFormer) } : {}
}

/** Returns why an establishment secret is no longer valid. Undefined if it is valid or unknown. */
export function refusalOf(secrets: AcceptorSecrets, offered: string, nowMs: number): TokenRefusal | undefined {
  if (matches(secrets.establishment, offered)) return nowMs < (secrets.expiresAtMs ?? Infinity) ? undefined : 'expired'
  return secrets.former?.find(each => matches(each.digest, offered))?.cause
}

/** Checks the secret of an Open message. When the pending secret was used, it becomes the active one in the returned secrets. */
export function authorize(secrets: AcceptorSecrets, offered: string): { secrets: AcceptorSecrets; promoted: boolean } | undefined {
  // Always run both comparisons, so that timing does not reveal which secret exists.
  const isPending = matches(secrets.pending, offered)
  const isActive = matches(secrets.active, offered)
  const { pending, pendingInherits: _used, ...kept } = secrets
  if (isPending) return { secrets: { ...kept, active: pending }, promoted: true }
  return isActive ? { secrets, promoted: false } : undefined
}

/** Compares in constant time. An absent or empty secret matches nothing. */
function matches(kept: string | undefined, offered: string): boolean {
  const actual = Buffer.from(digest(offered))
  const expected = Buffer.from(kept ?? digest(''))
  return expected.length === actual.length && timingSafeEqual(expected, actual) && kept !== undefined && offered !== ''
}

function digest(secret: string): string {
  return createHash('sha256').update(secret).digest('base64')
}
