/**
 * An invitation is a peering token that expires, between two marker lines. Decoding ignores the text around the markers, and the line
 * breaks, indentation and quoting that mail programs add. Its contents are untrusted; only the inviter enforces the expiry.
 */
import * as z from 'zod'
import { MeshError } from '../lib/errors.ts'
import { duration } from '../lib/shape.ts'
import { decodeToken, type PeeringToken } from '../mesh/peering/peering-token.ts'

/** POST InviteRequest -> InviteResult. */
export const invitationsPath = '/v1/isthmus/invitations'

export const InviteRequest = z.object({
  peerName: z.string(),
  ttlMs: duration('TTL').default(7 * 86_400_000),
  /** Confirms that whoever accepts the invitation inherits the access of this name. */
  renew: z.boolean().optional(),
})

export interface InviteResult {
  /** The text to send to the partner. It is a secret. */
  Invitation: string
  /** RFC 3339. */
  ExpiresAt: string
  Warnings: string[]
}

export interface Invitation {
  /** The inviter's datacenter, spelled as a peer name. */
  inviter: string
  expiresAt: string
  /** The `PeeringToken` for POST /v1/peering/establish. */
  peeringToken: string
  token: PeeringToken
}

const [begin, end] = ['BEGIN ISTHMUS INVITATION', 'END ISTHMUS INVITATION']

export function encodeInvitation(peeringToken: string, expiresAt: string): string {
  const lines = btoa(`${expiresAt} ${atob(peeringToken)}`).match(/.{1,64}/g)!
  return [`-----${begin}-----`, ...lines, `-----${end}-----`].join('\n')
}

export function decodeInvitation(text: string): Invitation {
  const [, rest, another] = text.replaceAll(/[^A-Za-z0-9+/]/g, '').split(begin.replaceAll(' ', ''))
  if (rest === undefined) throw new MeshError('invalid', `This is not an invitation of "isthmus invite": it has no line "${begin}".`)
  if (another !== undefined) throw new MeshError('invalid', 'This text holds several invitations. Keep only the newest.')
  const [, expiresAt = '', json = ''] = /^([\d:TZ-]{20}) (.*)$/s.exec(fromBase64(rest.split(end.replaceAll(' ', ''))[0]!)) ?? []
  const peeringToken = btoa(json)
  const decoded = decodeToken(peeringToken)
  if (!decoded.ok) throw new MeshError('invalid', `The invitation is incomplete or damaged. Copy all lines from "${begin}" to "${end}".`)
  const inviter = decoded.token.remote.datacenter.toLowerCase().replaceAll(/[^a-z0-9]/g, '-')
  return { inviter, expiresAt, peeringToken, token: decoded.token }
}

function fromBase64(text: string): string {
  try {
    return atob(text)
  } catch {
    return ''
  }
}
