/**
 * Compares the cluster that has issued a peering token with the peers of this partition, before the token is redeemed. Access belongs to a
 * peer's name, so a token for the wrong name must not pass one peer's access to another.
 */
import { MeshError } from '../../../lib/errors.ts'
import { partitionOf } from '../../../mesh/names/partition-name.ts'
import { trustDomainOfPeeringServer } from '../../../mesh/names/sni.ts'
import { hasEnded, type StoredPeering } from '../../../mesh/peering/peering.ts'
import type { PeeringToken, TokenIssuer } from '../../../mesh/peering/peering-token.ts'
import { keyIdsOfBundle } from '../../../wire/peering/peer-keys.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { PeerKeys } from './peer-keys.ts'
import { isDialer } from './peer-streams.ts'

/** Throws if `name` belongs to one peer, and the token comes from another. */
export async function checkIssuer(name: string, token: PeeringToken, tables: Tables, peerKeys: PeerKeys): Promise<TokenIssuer> {
  const named = tables.peering(name).value
  const holder = named && wasRedeemed(named) ? named : undefined
  const isRenewal = holder !== undefined && dialsIssuer(holder, token)
  const others = tables.peerings().value.filter(each => each.name !== name && each.state !== 'DELETING' && isIssuer(each, token, tables))
  if (holder && !isRenewal && others[0]) throw swapError(name, others[0])
  const carriesCalls = isRenewal && tables.trustBundle(name).value !== undefined
  return {
    takesOverName: holder ? !isRenewal : await hadOtherKeys(name, token, peerKeys),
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

/** The keys of a deleted peering stay on record, and so do its shares and imports. */
async function hadOtherKeys(name: string, { serverName, remote, ca }: PeeringToken, peerKeys: PeerKeys): Promise<boolean> {
  const { former = [], refused = [] } = (await peerKeys.read(name)) ?? {}
  const ids = keyIdsOfBundle({ trustDomain: trustDomainOfPeeringServer(serverName), exportedPartition: remote.partition, rootPems: ca })
  return former.length + refused.length > 0 && !ids.some(id => former.includes(id))
}

function swapError(name: string, other: StoredPeering): MeshError {
  const renewal = isDialer(other) ? ` To renew ${other.name}, use the token with that name.` : ''
  return new MeshError(
    'conflict',
    `the token comes from your peer ${other.name}, which would replace ${name} and get its access. Nothing was changed, and the token is still unused. To renew ${name}, ask it for a token of its own.${renewal}`,
  )
}
