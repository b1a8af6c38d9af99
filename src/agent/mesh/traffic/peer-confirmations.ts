/**
 * Lists the peers that may still accept this cluster's revoked certificates. A peer counts as enforcing them only if its trust bundle
 * confirms the present list. That bundle is stored, so every server gives the same answer.
 */
import { hasEnded } from '../../../mesh/peering/peering.ts'
import { listForPeers } from '../../../wire/peering/peer-revocations.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

export interface LackingPeer {
  peer: string
  /**
   * - `unable`: it has never sent a list of its own, so it runs Consul or an earlier release.
   * - `pending`: it has not answered for the present list.
   * - `partial`: it has the list, but one of its proxies does not enforce it.
   * - `overLimit`: the list lacks the newest revocations.
   */
  reason: 'unable' | 'pending' | 'partial' | 'overLimit'
}

export function lackingPeers(tables: Tables): LackingPeer[] {
  const { list, isComplete } = listForPeers(tables.revoked().value, tables.partitionName)
  return tables.peerings().value.flatMap((peering): LackingPeer[] => {
    const peer = peering.name
    const bundle = tables.trustBundle(peer).value
    if (!bundle || peering.guest || hasEnded(peering)) return []
    if (!bundle.revocations) return [{ peer, reason: 'unable' }]
    if (!isComplete) return [{ peer, reason: 'overLimit' }]
    if (bundle.confirmation?.id !== list.id) return [{ peer, reason: 'pending' }]
    return bundle.confirmation.isEnforced ? [] : [{ peer, reason: 'partial' }]
  })
}
