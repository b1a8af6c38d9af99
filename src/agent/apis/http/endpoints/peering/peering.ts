/** /v1/peering(s): generates and redeems peering tokens, and lists peerings. No other response contains secrets. */
import { commandsIn, plainText } from '../../../../../lib/text/advice.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { Peering } from '../../../../../mesh/peering/peering.ts'
import { decodeToken } from '../../../../../mesh/peering/peering-token.ts'
import { decodeInvitation, type EstablishResult } from '../../../../../wire/sharing/invitation.ts'
import { PeeringTokenRequest, EstablishRequest } from '../../../../../wire/api/peering.ts'
import { dialledAddresses } from '../../../../mesh/peering/redeem-token.ts'
import { tokenNotes } from '../../../../mesh/peering/ways.ts'
import { establishWarnings } from '../../../../mesh/sharing/establish-warnings.ts'
import { sharingSource, viewerOf } from '../../../../operations/access/sharing-source.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { empty, json, metaHeaders, noteHeader, type RawReply } from '../../reply.ts'
import { decodeBody, uintParam } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { permission } from '../../needs.ts'
import { invitationRoute, forgetCopyRoute, updatePartnerRoute } from './invitations.ts'
const decodeTexts = { prefix: 'Body decoding failed' } as const

function requirePeering(call: Call): void {
  if (!call.agent.config.peeringEnabled) throw new MeshError('invalid', 'peering must be enabled to use this endpoint')
}

async function token(call: Call) {
  requirePeering(call)
  const request = decodeBody(call.body, PeeringTokenRequest, decodeTexts)
  if (request.peerName === '') throw badRequest('PeerName is required in the payload when generating a new peering token.')
  const peeringToken = await call.agent.peerings.generateToken({
    peerName: request.peerName,
    meta: request.meta ?? undefined,
    serverExternalAddresses: request.serverExternalAddresses ?? undefined,
  })
  const decoded = decodeToken(peeringToken)
  const notes = [
    ...inUseNotes(call.agent.peerings.read(request.peerName).value),
    ...(decoded.ok ? tokenNotes(dialledAddresses(decoded.token)) : []),
  ]
  return json({ PeeringToken: peeringToken }, noteHeader(notes))
}

/** Warns if the peering is already in use: a new token renews it, and any cluster that redeems the token ends the peer's stream. */
function inUseNotes(peering: Peering | undefined): string[] {
  if (peering?.state !== 'ACTIVE' && peering?.state !== 'FAILING') return []
  return [
    `this peering is ${peering.state} already, and the token renews it. Another cluster that establishes with the token disconnects the peer, and gets its shares only once you confirm that: for another cluster, choose another name`,
  ]
}

async function establish(call: Call) {
  requirePeering(call)
  const request = decodeBody(call.body, EstablishRequest, decodeTexts)
  if (request.peerName === '') throw badRequest('PeerName is required in the payload when establishing a peering.')
  if (request.peeringToken === '') throw badRequest('PeeringToken is required in the payload when establishing a peering.')
  const issuer = await call.agent.peerings.establish({
    peerName: request.peerName,
    peeringToken: /ISTHMUS\s/.test(request.peeringToken) ? decodeInvitation(request.peeringToken).peeringToken : request.peeringToken,
    meta: request.meta ?? undefined,
    invitedAs: request.invitedAs,
    inherit: request.inherit,
    discardOnFailure: request.discardOnFailure,
  })
  // `accept` reads the status next, which must not show the problems of the former stream.
  call.agent.traffic.refresh()
  const reader = { ...sharingSource(call), visible: call.agent.tables, mayReadImports: viewerOf(call).allows('mesh', 'read') }
  const warnings = establishWarnings(reader, request.peerName, issuer)
  return json({
    Warnings: warnings.length > 0 ? warnings.map(plainText) : undefined,
    Commands: commandsIn(...warnings),
    OtherName: issuer.otherName,
    IsHeld: call.unfiltered.peering(request.peerName).value?.hold && true,
  } satisfies EstablishResult)
}

async function read(call: Call) {
  requirePeering(call)
  if (call.rest === '') throw badRequest('Must specify a name to fetch.')
  const reading = await blockingRead(call, () => call.agent.peerings.read(call.rest.toLowerCase(), call.query.has('freshness')))
  if (!reading.value) throw new MeshError('not-found', `Peering not found for ${JSON.stringify(call.rest)}`)
  return json(encode(Peering, reading.value), metaHeaders(reading))
}

async function list(call: Call) {
  requirePeering(call)
  const reading = await blockingRead(call, () => call.agent.peerings.list())
  return json(
    reading.value.map(each => encode(Peering, each)),
    metaHeaders(reading),
  )
}

async function remove(call: Call): Promise<RawReply> {
  requirePeering(call)
  if (call.rest === '') throw badRequest('Must specify a name to delete.')
  await call.agent.peerings.delete(call.rest.toLowerCase(), uintParam(call.query, 'cas'))
  return empty()
}

export const peeringRoutes: Route[] = [
  invitationRoute,
  forgetCopyRoute,
  updatePartnerRoute,
  route('POST', '/v1/peering/token', {
    scope: 'partition',
    atLeader: true,
    needs: permission('peering', 'write'),
    body: PeeringTokenRequest,
    what: 'generates a peering token for another cluster',
    handler: token,
    plain: true,
  }),
  route('POST', '/v1/peering/establish', {
    scope: 'partition',
    atLeader: true,
    needs: permission('peering', 'write'),
    body: EstablishRequest,
    what: 'establishes a peering with the cluster that generated a token or an invitation',
    handler: establish,
  }),
  route('GET', '/v1/peerings', {
    scope: 'partition',
    atLeader: true,
    needs: permission('peering', 'read'),
    takes: ['index', 'wait'],
    what: 'lists peerings',
    handler: list,
  }),
  route('GET', '/v1/peering/*', {
    scope: 'partition',
    atLeader: true,
    needs: permission('peering', 'read'),
    takes: ['index', 'wait', 'freshness'],
    what: 'returns a peering; ?freshness adds the age of each imported service',
    handler: read,
  }),
  route('DELETE', '/v1/peering/*', {
    scope: 'partition',
    atLeader: true,
    needs: permission('peering', 'write'),
    takes: ['cas'],
    what: 'deletes a peering and its imported services; ?cas= only if its index is unchanged, else status 409',
    handler: remove,
  }),
]
