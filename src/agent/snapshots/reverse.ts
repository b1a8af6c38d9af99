/** What a gateway needs for reverse sessions with a peer (proxy/gateway/reverse), and whether the sidecars have to call that peer through it. */
import { splitHostPort } from '../../lib/net/address.ts'
import { allowsReverse, maxReverseGateways } from '../../mesh/peering/peer-way.ts'
import { hasEnded, type StoredPeering } from '../../mesh/peering/peering.ts'
import { addressOf, type Endpoint, type Reverse } from '../../mesh/snapshot/snapshot.ts'
import { namesExportedTo } from './exports.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/**
 * Calls to this peer pass a gateway of this cluster. That stays so when the direct way opens: it may be open to the gateways alone, and open connections
 * would end with a change of their endpoint.
 */
export function needsOwnGateway(peer: string, builder: SnapshotBuilder, context: SnapshotContext): boolean {
  const { tables } = context
  const found = builder.read(tables.peering(peer))?.found
  if (found?.wasReverse !== true || !isAllowed(builder, context)) return false
  return found.way === 'reverse' || builder.read(tables.gateways()).length > 0
}

/** `imported`: the gateways in the services that the peer exports. */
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

/** Only a cluster that exports something to the peer. */
function dialling({ name, offer }: StoredPeering, builder: SnapshotBuilder, context: SnapshotContext): Reverse | undefined {
  if (offer === undefined || namesExportedTo(name, builder, context).length === 0) return undefined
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
  // What was found stays while the peer has no gateway for a moment.
  if ((imported.length === 0 && found === undefined) || !isAllowed(builder, context)) return undefined
  const distinct = new Map(imported.map(({ address, port }) => [addressOf({ address, port }), { address, port }]))
  const gateways = [...distinct.values()].slice(0, maxReverseGateways)
  return { role: 'accept', gateways, way: found?.way ?? 'direct', ...(found?.wasReverse && { wasReverse: true }) }
}

function isAllowed(builder: SnapshotBuilder, { tables }: SnapshotContext): boolean {
  return allowsReverse(builder.read(tables.configEntry('proxy-defaults', 'global')))
}
