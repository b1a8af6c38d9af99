/**
 * Tracks whether calls between two clusters go directly, or over reverse sessions: connections that the dialing cluster's gateways open in
 * order to receive calls. The gateways of the cluster that generated the peering token detect which way works, and report it. The peering
 * stores the result, so that it survives an outage of the link or of a gateway. Calls from the dialing cluster are always direct.
 */
import { hostPort, isLoopbackHost, isPrivateAddress, splitHostPort } from '../../../lib/net/address.ts'
import { aggregateStatus } from '../../../mesh/catalog/check.ts'
import { allowsReverse, maxReverseGateways, type GatewayOffer, type PeerWay } from '../../../mesh/peering/peer-way.ts'
import type { Peering, StoredPeering } from '../../../mesh/peering/peering.ts'
import { wanAddress } from '../../../mesh/catalog/service.ts'
import type { Reading, Tables } from '../../state/catalog/tables/tables.ts'
import type { PeeringRecords } from './records.ts'

export interface WayReport {
  peer: string
  way: PeerWay
  /** `NODE/ID` of the gateway. */
  gateway: string
}

/**
 * Stores a gateway's report of how it reaches the peer. While one healthy gateway reaches the peer directly, the reports of other gateways
 * cannot switch all sidecars to reverse sessions.
 */
export async function noteWay({ peer, way, gateway }: WayReport, records: PeeringRecords, tables: Tables): Promise<void> {
  const serves = (name: string) =>
    tables
      .gateways()
      .value.some(({ node, service, checks }) => `${node.node}/${service.id}` === name && aggregateStatus(checks) !== 'critical')
  await records.update(peer, current => {
    if (current === undefined || current.peerId) return undefined
    const { found } = current
    const isHeldByOther = found?.way === 'direct' && found.gateway !== gateway && serves(found.gateway)
    const isKnown = found?.way === way && (way === 'reverse' || found.gateway === gateway)
    const wasReverse = way === 'reverse' || found?.wasReverse === true
    return isHeldByOther || isKnown ? undefined : { ...current, found: { way, gateway, wasReverse } }
  })
}

/**
 * Builds the offer that an acceptor sends to an isthmus dialer: its gateway addresses for reverse sessions, and how it reaches the dialer.
 */
export function gatewayOffer(tables: Tables, peer: string): Reading<GatewayOffer> {
  const readings = [tables.gateways(), tables.peering(peer), tables.configEntry('proxy-defaults', 'global')] as const
  const [gateways, peering, defaults] = readings
  const addresses = gateways.value.map(wanAddress).filter(({ address, port }) => address !== '' && port > 0)
  const value: GatewayOffer = allowsReverse(defaults.value)
    ? {
        gateways: addresses.slice(0, maxReverseGateways).map(each => hostPort(each.address, each.port)),
        way: peering.value?.found?.way ?? 'direct',
      }
    : { gateways: [], way: 'direct' }
  return { value, index: Math.max(...readings.map(each => each.index)), topics: readings.flatMap(each => each.topics) }
}

/** Returns how calls travel in each direction, or undefined if both are direct, so that the API response then matches Consul's. */
export function waysOf({ found, offer }: StoredPeering, tables: Tables): Peering['ways'] {
  if (!allowsReverse(tables.configEntry('proxy-defaults', 'global').value)) return undefined
  const ways = { outgoing: found?.way ?? 'direct', incoming: offer?.way ?? 'direct' }
  return ways.outgoing === 'reverse' || ways.incoming === 'reverse' ? ways : undefined
}

/** Returns notes for the operator if the addresses of a token cannot be dialled from another network. */
export function tokenNotes(addresses: readonly string[]): string[] {
  const hosts = addresses.map(each => splitHostPort(each)?.host ?? '')
  // Give no note if all addresses are loopback: such a cluster is only for trying things out, and establishing the peering from another
  // host fails with a clear error.
  if (hosts.every(isLoopbackHost) || !hosts.every(host => isLoopbackHost(host) || isPrivateAddress(host))) return []
  return [
    `this token has only private addresses (${addresses.join(', ')}), so it works only for a peer that can reach them`,
    'if the peer cannot, have it make the token and establish the peering here: its calls then come over connections that this cluster opens',
  ]
}
