/**
 * Which way the calls between two clusters go. The gateways of the cluster that made the token find that out and report it; the peering keeps it, so that
 * it holds while the link or a gateway is away. Calls of the cluster that dials are always direct.
 */
import { hostPort, isLoopbackHost, isPrivateAddress, splitHostPort } from '../../lib/net/address.ts'
import { aggregateStatus } from '../../mesh/catalog/check.ts'
import { allowsReverse, maxReverseGateways, type GatewayOffer, type PeerWay } from '../../mesh/peering/peer-way.ts'
import type { Peering, StoredPeering } from '../../mesh/peering/peering.ts'
import { wanAddress } from '../../mesh/catalog/service.ts'
import type { Reading, Tables } from '../catalog/tables.ts'
import type { PeeringRecords } from './records.ts'

export interface WayReport {
  peer: string
  way: PeerWay
  /** `NODE/ID` of the gateway. */
  gateway: string
}

/** As long as one gateway reaches the peer directly, the others do not send all sidecars over sessions. */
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

/** What an acceptor tells an isthmus that dials it. */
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

/** Undefined if both are direct, so that the answer is that of Consul. */
export function waysOf({ found, offer }: StoredPeering, tables: Tables): Peering['ways'] {
  if (!allowsReverse(tables.configEntry('proxy-defaults', 'global').value)) return undefined
  const ways = { outgoing: found?.way ?? 'direct', incoming: offer?.way ?? 'direct' }
  return ways.outgoing === 'reverse' || ways.incoming === 'reverse' ? ways : undefined
}

/** Says so if the addresses of a token cannot be dialled from another network. */
export function tokenNotes(addresses: readonly string[]): string[] {
  const hosts = addresses.map(each => splitHostPort(each)?.host ?? '')
  // Clusters on one host are for trying things out; the attempt to establish from elsewhere explains itself.
  if (hosts.every(isLoopbackHost) || !hosts.every(host => isLoopbackHost(host) || isPrivateAddress(host))) return []
  return [
    `this token has only private addresses (${addresses.join(', ')}), so it works only for a peer that can reach them`,
    'if the peer cannot, have it make the token and establish the peering here: its calls then come over connections that this cluster opens',
  ]
}
