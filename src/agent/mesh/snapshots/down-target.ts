/** Builds the target for a service that a peer exports without an address: it has no instance in the mesh, or the peer has no mesh gateway. */
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import { protocolIn, shareOf } from '../../../mesh/sharing/terms.ts'
import { callerOf, refusedCaller } from './consent.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import type { PeerTarget } from './upstreams.ts'

/**
 * Returns a target that fails every call with 503, or with 403 if no import allows the call. Returns undefined if the peer does not export
 * the service. The target has the last known protocol, so that its listener and the app's connections stay open.
 */
export function downTarget(
  service: string,
  peer: string,
  proxy: NodeService,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): PeerTarget | undefined {
  const peering = builder.read(context.tables.peering(peer))
  if (!peering || hasEnded(peering)) return undefined
  const exported = builder.read(context.tables.importedName(service, peer))
  const share = shareOf(peering.terms, service, callerOf(proxy))
  const grant = share && !('how' in share) ? share : undefined
  // A grant also proves the export, if the peer has sent no list since an upgrade from format 8.
  if (!exported && !grant) return undefined
  const protocol = exported?.lastProtocol ?? protocolIn(peering.terms, service)
  const target = { service, peer, protocol, sni: '', spiffeIds: [], endpoints: '' }
  const refused = refusedCaller(proxy, service, peer, builder, context)
  return refused === undefined ? { ...target, outage: { expiresAt: grant?.expiresAt } } : { ...target, refusedCaller: refused }
}
