/**
 * POST /v1/isthmus/invitations: a peering token that expires, and that passes on the access of a used name only on request. The other
 * routes record what the operator knows about the partner that has accepted it.
 */
import { advised, isthmus, isthmusThere, addWarnings } from '../../../../../lib/text/advice.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { noAddress } from '../../../../../lib/net/address.ts'
import { isHostOfUp } from '../../../../../mesh/catalog/single-host.ts'
import { defaultPartition } from '../../../../../mesh/names/partition-name.ts'
import { peerNamePattern } from '../../../../../mesh/names/service-name.ts'
import { asPeerName, partnerMeta, statedName } from '../../../../../mesh/peering/partner-meta.ts'
import {
  encodeInvitation,
  invitationsPath,
  InviteRequest,
  PartnerUpdate,
  decodeInvitation,
  type InviteResult,
} from '../../../../../wire/sharing/invitation.ts'
import { wanAddress } from '../../../../../mesh/catalog/service.ts'
import { currentActor } from '../../../../lib/actor.ts'
import { isDialer } from '../../../../mesh/peering/peer-streams.ts'
import { tokenNotes } from '../../../../mesh/peering/ways.ts'
import { reportAccess } from '../../../../operations/access/report.ts'
import { badRequest } from '../../errors.ts'
import { permission } from '../../needs.ts'
import { json } from '../../reply.ts'
import { boolParam, decodeBody, uintParam } from '../../request.ts'
import { type Call, route } from '../../route.ts'
import { sharingSource } from '../../../../operations/access/sharing-source.ts'
import { shareRows } from '../../../../mesh/sharing/share-rows.ts'
import { sharingView } from '../../../../mesh/sharing/sharing-view.ts'

const maxTtlMs = 365 * 86_400_000

async function invite(call: Call) {
  const { peerName, ttlMs, newKeys = false, renew } = decodeBody(call.body, InviteRequest, { prefix: 'Request decode failed' })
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
  const gateways = call.unfiltered.gateways().value
  if (gateways.length === 0 && isHostOfUp(call.agent.config.nodeMeta) && call.unfiltered.partitionName === defaultPartition)
    throw new MeshError('unavailable', 'the gateway of this host is starting or stopped. Try again in a moment, or run: isthmus up')
  if (gateways.length > 0 && gateways.every(each => wanAddress(each).address === noAddress))
    throw badRequest('no partner can reach this cluster. Let the partner invite you, or open a port: isthmus up --public HOST:PORT')
  const current = call.unfiltered.peering(peerName).value
  if (current && isDialer(current))
    throw badRequest(
      advised`${peerName} has invited this cluster, so only it can renew the peering. For another partner, choose another name. For the same one, ask it for "${isthmusThere`invite YOUR_NAME --renew`}", and then run: ${isthmus`accept FILE --name ${peerName} --renew`}`,
    )
  const use = renew || newKeys ? undefined : formerUse(call, peerName)
  if (use)
    throw new MeshError(
      'bad-request',
      advised`${use}, and whoever accepts the invitation gets that access. For the same partner, add --renew. For another one, choose another name, or first run: ${isthmus`peering offboard --name ${peerName}`}`,
      { reason: 'name-in-use', detail: use },
    )
  const ExpiresAt = new Date(Date.now() + ttlMs).toISOString().replace(/\.\d+/, '')
  const { peerings } = call.agent
  const known = await peerings.peerKeys.read(peerName)
  if (newKeys && !known && !call.unfiltered.trustBundle(peerName).value)
    throw badRequest(
      `no keys of ${peerName} are on record, so none can be refused. Check the name, or leave out --new-keys and ask the partner to run: isthmus replace-keys`,
    )
  const refusesKeys = newKeys || known?.copy !== undefined
  // A peering that began with a plain token has no expected name yet. It gets the name that its cluster has stated so far.
  const expected = current?.meta?.[partnerMeta.callsItself] ?? ((current && !current.hold && statedName(current)) || peerName)
  const meta = { ...current?.meta, [partnerMeta.callsItself]: expected }
  const request = { peerName, meta, expiresAtMs: Date.parse(ExpiresAt), inherit: renew || newKeys }
  const token = await peerings.generateToken(request, { refusesKeys })
  await peerings.update(peerName, { [partnerMeta.callsItself]: expected })
  // The shares of a replaced peering stay on purpose, so they are not reported as open access.
  currentActor()?.changes?.splice(0)
  const { refused = [] } = (await peerings.peerKeys.read(peerName)) ?? {}
  const Invitation = encodeInvitation(token, ExpiresAt, refused, peerName)
  const Warnings = tokenNotes(decodeInvitation(Invitation).token.serverAddresses)
  if (!refusesKeys)
    return json({
      Invitation,
      ExpiresAt,
      Warnings,
      Version: peerings.build,
      ...(refused.length > 0 && { RefusesKeys: true }),
    } satisfies InviteResult)
  Warnings.push(
    `the former keys of ${peerName} are refused from now on, so no call passes until it has run "isthmus replace-keys" and accepted this invitation`,
  )
  const Access = await reportAccess(call, { concerned: { services: ['*'], meshGateways: true } })
  const result = { Invitation, ExpiresAt, Warnings, RefusesKeys: true, Access } satisfies InviteResult
  addWarnings(
    result,
    advised`a new host that is restored from an earlier backup accepts them again; unless you use --backup-dir, run: ${isthmus`snapshot save FILE`}`,
  )
  return json(result)
}

async function forgetCopy({ agent, rest, query }: Call) {
  const name = rest.toLowerCase()
  if (peerNamePattern.test(name) && (await agent.peerings.forgetCopy(name, boolParam(query, 'refused-keys')))) return json({})
  throw new MeshError('not-found', `no copy of ${JSON.stringify(name)} is reported; "isthmus status --problems" lists the reports`)
}

async function updatePartner({ agent, rest, body, query }: Call) {
  const { note, callsItself, inherit } = decodeBody(body, PartnerUpdate, { prefix: 'Request decode failed' })
  const changes = { [partnerMeta.note]: note, [partnerMeta.callsItself]: callsItself && asPeerName(callsItself) }
  if (await agent.peerings.update(rest.toLowerCase(), changes, inherit, uintParam(query, 'cas'))) return json({})
  throw new MeshError('not-found', `there is no partner ${JSON.stringify(rest)}; "isthmus status" lists them`)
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

export const invitationRoute = route('POST', invitationsPath, {
  scope: 'partition',
  atLeader: true,
  needs: permission('peering', 'write'),
  body: InviteRequest,
  what: 'creates an invitation: a peering token that expires',
  handler: invite,
})

export const forgetCopyRoute = route('DELETE', '/v1/isthmus/copies/*', {
  scope: 'partition',
  atLeader: true,
  needs: permission('peering', 'write'),
  takes: ['refused-keys'],
  what: "clears the report that a peer's host was copied",
  handler: forgetCopy,
})

export const updatePartnerRoute = route('PUT', '/v1/isthmus/partners/*', {
  scope: 'partition',
  atLeader: true,
  needs: permission('peering', 'write'),
  takes: ['cas'],
  body: PartnerUpdate,
  what: "sets a partner's note, or the name that its cluster is expected to have, or confirms a held partner",
  handler: updatePartner,
})
