/**
 * Configures reverse sessions: connections that a gateway behind NAT opens to a peer in order to receive its calls (proxy/gateway/reverse).
 * Also decides whether sidecars must call a peer through a local gateway.
 */
import { splitHostPort } from '../../../lib/net/address.ts'
import { allowsReverse, maxReverseGateways } from '../../../mesh/peering/peer-way.ts'
import { hasEnded, type StoredPeering } from '../../../mesh/peering/peering.ts'
import { addressOf, type Endpoint, type Reverse } from '../../../mesh/snapshot/snapshot.ts'
import { readExportsTo } from './exports.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/**
 * True if calls to this peer must pass a gateway of this cluster. It stays true when the peer becomes directly reachable: only the gateways
 * may be able to reach it, and changing the endpoints would close open connections.
 */
export function needsOwnGateway(peer: string, builder: SnapshotBuilder, context: SnapshotContext): boolean {
  const { tables } = context
  const found = builder.read(tables.peering(peer))?.found
  if (found?.wasReverse !== true || !isAllowed(builder, context)) return false
  return found.way === 'reverse' || builder.read(tables.gateways()).length > 0
}

/** Adds the gateway's `reverse` resource for a peering. `imported` lists the peer's gateways, taken from the services that it exports. */
export function addReverse(
  peering: StoredPeering,
  imported: readonly Endpoint[],
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  if (hasEnded(peering)) return
  const reverse = peering.peerId ? dialling(peering, builder, context) : accepting(peering, imported, builder, context)
  if (reverse !== undefined) builder.add('reverse', peering.name, reverse)
}

/** Settings for the side that opens reverse sessions. A cluster needs them only if it exports something to the peer. */
function dialling({ name, offer }: StoredPeering, builder: SnapshotBuilder, context: SnapshotContext): Reverse | undefined {
  if (offer === undefined || readExportsTo(name, builder, context).length === 0) return undefined
  if (!isAllowed(builder, context)) return { role: 'answer', gateways: [], way: 'direct' }
  const gateways = offer.gateways.flatMap(text => splitHostPort(text) ?? [])
  return { role: 'dial', gateways: gateways.map(({ host, port }) => ({ address: host, port })), way: 'direct' }
}

function accepting(
  { found }: StoredPeering,
  imported: readonly Endpoint[],
  builder: SnapshotBuilder,
  context: SnapshotContext,
): Reverse | undefined {
  // Keep the detected way of reaching the peer (`found`) while the peer briefly has no gateway.
  if ((imported.length === 0 && found === undefined) || !isAllowed(builder, context)) return undefined
  const distinct = new Map(imported.map(({ address, port }) => [addressOf({ address, port }), { address, port }]))
  const gateways = [...distinct.values()].slice(0, maxReverseGateways)
  return { role: 'accept', gateways, way: found?.way ?? 'direct', ...(found?.wasReverse && { wasReverse: true }) }
}

function isAllowed(builder: SnapshotBuilder, { tables }: SnapshotContext): boolean {
  return allowsReverse(builder.read(tables.configEntry('proxy-defaults', 'global')))
}
