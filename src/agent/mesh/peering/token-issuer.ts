/**
 * Compares the cluster that has issued a peering token with the peers of this partition, before the token is redeemed. Access belongs to a
 * peer's name, so a token for the wrong name must not pass one peer's access to another.
 */
import { MeshError } from '../../../lib/errors.ts'
import { partitionOf } from '../../../mesh/names/partition-name.ts'
import { trustDomainOfPeeringServer } from '../../../mesh/names/sni.ts'
import { asPeerName } from '../../../mesh/peering/partner-meta.ts'
import { hasEnded, type StoredPeering, type TrustBundle } from '../../../mesh/peering/peering.ts'
import type { PeeringToken, TokenIssuer } from '../../../mesh/peering/peering-token.ts'
import { inviteeOf } from '../../../wire/sharing/invitation.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { PeerKeys } from './peer-keys.ts'
import { isDialer } from './peer-streams.ts'
import type { EstablishRequest } from './requests.ts'

/** Throws if `name` belongs to one peer, and the token comes from another. */
export async function checkIssuer(name: string, token: PeeringToken, tables: Tables, peerKeys: PeerKeys): Promise<TokenIssuer> {
  const named = tables.peering(name).value
  const holder = named && wasRedeemed(named) ? named : undefined
  const isRenewal = holder !== undefined && dialsIssuer(holder, token)
  const others = tables.peerings().value.filter(each => each.name !== name && each.state !== 'DELETING' && isIssuer(each, token, tables))
  if (holder && !isRenewal && others[0]) throw swapError(name, others[0])
  const carriesCalls = isRenewal && tables.trustBundle(name).value !== undefined
  return {
    takesOverName: holder ? !isRenewal : await peerKeys.hadOthers(bundleOfIssuer(name, token)),
    otherName: carriesCalls ? undefined : others.find(each => !hasEnded(each))?.name,
  }
}

/** Whether the peering was established with a token of the same cluster and partition. */
export function dialsIssuer({ peerServerName, remote }: StoredPeering, token: PeeringToken): boolean {
  return peerServerName === token.serverName && partitionOf(remote.partition) === partitionOf(token.remote.partition)
}

/** A token that was refused leaves a pending peering, whose cluster is no peer. */
const wasRedeemed = (peering: StoredPeering) => isDialer(peering) && peering.state !== 'PENDING'

/** A peer that has dialled this cluster is known only by its trust bundle. */
function isIssuer(peering: StoredPeering, token: PeeringToken, tables: Tables): boolean {
  const bundle = tables.trustBundle(peering.name).value
  if (!bundle) return token.serverName !== '' && wasRedeemed(peering) && dialsIssuer(peering, token)
  return (
    bundle.trustDomain === trustDomainOfPeeringServer(token.serverName) &&
    partitionOf(bundle.exportedPartition) === partitionOf(token.remote.partition)
  )
}

/** Returns the trust bundle that the issuer will send, as far as its token tells. */
export function bundleOfIssuer(peer: string, { serverName, remote, ca }: PeeringToken): TrustBundle {
  return { peer, trustDomain: trustDomainOfPeeringServer(serverName), exportedPartition: remote.partition, rootPems: ca }
}

/**
 * Throws if the token is an invitation for another name than that of this cluster, unless `invitedAs` confirms the name. The renewal of a
 * peering needs no second confirmation.
 */
export function checkInvitee(request: EstablishRequest, token: PeeringToken, datacenter: string, tables: Tables): void {
  const [invitee, own] = [inviteeOf(request.peeringToken), asPeerName(datacenter)]
  const peering = tables.peering(request.peerName).value
  if (invitee === undefined || invitee === own || invitee === request.invitedAs) return
  if (peering && wasRedeemed(peering) && peering.peerId === token.peerId) return
  throw new MeshError(
    'conflict',
    `The invitation is for ${invitee}, but this cluster is ${own}. It is still unused. If it was not meant for you, tell its sender. If the sender knows you as ${invitee}, confirm that with --invited-as ${invitee}`,
    { reason: 'other-invitee', detail: invitee },
  )
}

function swapError(name: string, other: StoredPeering): MeshError {
  const renewal = isDialer(other) ? ` To renew ${other.name}, use the token with that name.` : ''
  return new MeshError(
    'conflict',
    `the token comes from your peer ${other.name}, which would replace ${name} and get its access. Nothing was changed, and the token is still unused. To renew ${name}, ask it for a token of its own.${renewal}`,
  )
}
