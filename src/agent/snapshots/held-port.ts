/** Keeps the port of an upstream open while its peer does not offer the service, so that no other program takes the port and its calls. */
import type { Upstream } from '../../mesh/catalog/service.ts'
import { holdPortKey } from '../../mesh/catalog/single-host.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/** Returns a target that refuses every call, or undefined unless the upstream asks to hold its port. */
export function heldTarget(upstream: Upstream, builder: SnapshotBuilder, { tables }: SnapshotContext) {
  const { destinationName: service, destinationPeer: peer = '', config } = upstream
  if (config?.[holdPortKey] !== true) return undefined
  const share = builder.read(tables.peering(peer))?.terms?.grants.find(each => each.service === service)
  const shareEnd = `${peer} ${share ? 'has no running gateway, or no instance of it' : 'does not share it with this cluster'}; ask the operator of ${peer}`
  return { service, peer, protocol: share?.protocol ?? 'tcp', sni: '', spiffeIds: [], endpoints: '', shareEnd }
}
