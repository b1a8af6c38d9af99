/** POST /v1/isthmus/invitations: a peering token that expires, and that passes on the access of a used name only on request. */
import { noAddress } from '../../../../lib/net/address.ts'
import { peerNamePattern } from '../../../../mesh/names/service-name.ts'
import { encodeInvitation, invitationsPath, InviteRequest, decodeInvitation, type InviteResult } from '../../../../wire/invitation.ts'
import { wanAddress } from '../../../../mesh/catalog/service.ts'
import { tokenNotes } from '../../../peering/ways.ts'
import { badRequest } from '../../errors.ts'
import { permission } from '../../needs.ts'
import { json, type Reply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import type { Call, Route } from '../../route.ts'
import { revocationsFormat } from '../../../catalog/open-store.ts'
import { sharingSource } from '../../access/sharing.ts'
import { shareRows } from '../../../sharing/share-rows.ts'
import { sharingView } from '../../../sharing/sharing-view.ts'

const maxTtlMs = 365 * 86_400_000

async function invite(call: Call): Promise<Reply> {
  const { peerName, ttlMs, renew } = decodeBody(call.body, InviteRequest, { prefix: 'Request decode failed' })
  if (!peerNamePattern.test(peerName)) {
    const example =
      peerName
        .toLowerCase()
        .match(/[a-z0-9]+/g)
        ?.join('-') ?? ''
    throw badRequest(
      `${JSON.stringify(peerName)} is not a valid peer name; use lower-case letters, digits and dashes, such as ${peerNamePattern.test(example) ? example : 'acme'}`,
    )
  }
  if (ttlMs < 1000 || ttlMs > maxTtlMs) throw badRequest('an invitation lasts between 1s and 365d')
  const older = call.agent.servers.olderThan(revocationsFormat)
  if (older.length > 0) throw badRequest(`the servers ${older.join(', ')} would not let an invitation expire; update them first`)
  const gateways = call.unfiltered.gateways().value
  if (gateways.length > 0 && gateways.every(each => wanAddress(each).address === noAddress))
    throw badRequest('no partner can reach this cluster. Let the partner invite you, or open a port: isthmus up --public HOST:PORT')
  const use = renew ? undefined : formerUse(call, peerName)
  if (use)
    throw badRequest(
      `${use}, and whoever accepts the invitation gets that access. For the same partner, add --renew. For another one, choose another name, or first run: isthmus peering offboard --name ${peerName}`,
    )
  const ExpiresAt = new Date(Date.now() + ttlMs).toISOString().replace(/\.\d+/, '')
  const token = await call.agent.peerings.generateToken({ peerName, expiresAtMs: Date.parse(ExpiresAt) })
  const Invitation = encodeInvitation(token, ExpiresAt)
  return json({ Invitation, ExpiresAt, Warnings: tokenNotes(decodeInvitation(Invitation).token.serverAddresses) } satisfies InviteResult)
}

/** Says how the name has been in use. An invitation that nobody has accepted may be replaced, with the shares that were made for it. */
function formerUse(call: Call, name: string): string | undefined {
  const tables = call.unfiltered
  const peering = tables.peering(name).value
  // Generating the token refuses a guest, with its own advice.
  if (peering?.guest) return undefined
  if (tables.trustBundle(name).value) return `${name} is a peer already`
  if (peering?.state === 'PENDING') return undefined
  if (shareRows(sharingView(sharingSource(call)), tables, [name]).some(row => row.State !== 'denied'))
    return `services are already shared with the name ${name}`
  const isImported = tables.configEntry('imported-services', name).value?.services.some(each => each.callers.length > 0)
  return isImported ? `services are already imported from the name ${name}` : undefined
}

export const invitationRoute: Route = {
  method: 'POST',
  path: invitationsPath,
  atLeader: true,
  needs: permission('peering', 'write'),
  body: InviteRequest,
  what: 'creates an invitation: a peering token that expires',
  handler: invite,
}
