/**
 * An invitation is a peering token that expires, between two marker lines. Decoding ignores the text around the markers, and the line
 * breaks, indentation and quoting that mail programs add. Its contents are untrusted; only the inviter enforces the expiry.
 */
import * as z from 'zod'
import { MeshError } from '../../lib/errors.ts'
import { duration } from '../../lib/shape.ts'
import { asPeerName } from '../../mesh/peering/partner-meta.ts'
import { decodeToken, type PeeringToken } from '../../mesh/peering/peering-token.ts'
import type { AccessReport } from './access-report.ts'

/** POST InviteRequest -> InviteResult. */
export const invitationsPath = '/v1/isthmus/invitations'

/** How long an unused peering token is valid, and by default an invitation. */
export const tokenTtlMs = 7 * 86_400_000

export const InviteRequest = z.object({
  peerName: z.string(),
  ttlMs: duration('TTL').default(tokenTtlMs),
  /** Confirms that whoever accepts the invitation inherits the access of this name. */
  renew: z.boolean().optional(),
  /** Like `renew`, and also ends the present peering and refuses its keys. That is the default after a copy was reported. */
  newKeys: z.boolean().optional(),
})

/** An absent field stays as it is, and an empty one is removed. */
export const PartnerUpdate = z.object({
  note: z.string().max(200).optional(),
  callsItself: z.string().max(64).optional(),
  /** Confirms that a held cluster or guest inherits the shares and imports of its name. */
  inherit: z.boolean().optional(),
})

export interface InviteResult {
  /** The text to send to the partner. It is a secret. */
  Invitation: string
  /** RFC 3339. */
  ExpiresAt: string
  Warnings: string[]
  /** The words of the commands in `Warnings` (lib/text/advice.ts). */
  Commands?: string[][] | undefined
  /** The version of the inviting server. */
  Version?: string
  /** True if the partner's former keys are refused, so that it may have to replace them first. */
  RefusesKeys?: boolean
  /** Set if this request has refused them. */
  Access?: AccessReport | undefined
}

/** The response to POST /v1/peering/establish. Consul sends none of these fields. */
export interface EstablishResult {
  Warnings?: string[] | undefined
  /** The words of the commands in `Warnings` (lib/text/advice.ts). */
  Commands?: string[][] | undefined
  /** The name under which the cluster is a peer already. While that peering exists, the new one carries no calls. */
  OtherName?: string | undefined
  /** True if the peering is held. `Warnings` has the command that confirms it. */
  IsHeld?: boolean | undefined
}

export interface Invitation {
  /** The inviter's datacenter, spelled as a peer name. */
  inviter: string
  expiresAt: string
  /** The `PeeringToken` for POST /v1/peering/establish. */
  peeringToken: string
  token: PeeringToken
  /** Some of the keys that the inviter refuses (peer-keys.ts), so that a host with these keys does not use up the invitation. */
  refusedKeys: string[]
}

const maxRefusedKeys = 8

const [begin, end] = ['BEGIN ISTHMUS INVITATION', 'END ISTHMUS INVITATION']

export function encodeInvitation(peeringToken: string, expiresAt: string, refusedKeys: readonly string[] = [], invitee = ''): string {
  // A partner may expect the refused keys first.
  const refused = refusedKeys.length === 0 ? '' : `"RefusedKeys":"${refusedKeys.slice(-maxRefusedKeys).join()}",`
  const added = refused + (invitee && `"Invitee":"${invitee}",`)
  const lines = btoa(`${expiresAt} {${added}${atob(peeringToken).slice(1)}`).match(/.{1,64}/g)!
  return [`-----${begin}-----`, ...lines, `-----${end}-----`].join('\n')
}

export function decodeInvitation(text: string): Invitation {
  const [, rest, another] = text.replaceAll(/[^A-Za-z0-9+/]/g, '').split(begin.replaceAll(' ', ''))
  if (rest === undefined && decodeToken(text.trim()).ok)
    throw new MeshError(
      'invalid',
      'This is a peering token, not an invitation. On a running host: isthmus peering establish --name PARTNER --peering-token @FILE',
    )
  if (rest === undefined) throw new MeshError('invalid', `This is not an invitation of "isthmus invite": it has no line "${begin}".`)
  if (another !== undefined) throw new MeshError('invalid', 'This text holds several invitations. Keep only the newest.')
  const [, expiresAt = '', json = ''] = /^([\d:TZ-]{20}) (.*)$/s.exec(fromBase64(rest.split(end.replaceAll(' ', ''))[0]!)) ?? []
  const peeringToken = btoa(json)
  const decoded = decodeToken(peeringToken)
  if (!decoded.ok) throw new MeshError('invalid', `The invitation is incomplete or damaged. Copy all lines from "${begin}" to "${end}".`)
  return {
    inviter: asPeerName(decoded.token.remote.datacenter),
    expiresAt,
    peeringToken,
    token: decoded.token,
    refusedKeys: /^\{"RefusedKeys":"([\w,-]+)"/.exec(json)?.[1]?.split(',') ?? [],
  }
}

/** Returns the inviter's name for the partner, if the peering token is that of an invitation. */
export function inviteeOf(peeringToken: string): string | undefined {
  return /"Invitee":"([a-z\d-]{1,253})"/.exec(fromBase64(peeringToken))?.[1]
}

/** Returns the peering token of an invitation, and any other text unchanged. */
export function peeringTokenIn(text: string): string {
  return text.includes(begin) ? decodeInvitation(text).peeringToken : text
}

function fromBase64(text: string): string {
  try {
    return atob(text)
  } catch {
    return ''
  }
}
