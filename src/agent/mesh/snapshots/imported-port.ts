/** The parts of a snapshot for the ports and names at which the programs of a host call a peer. */
import { shareEndOf } from './consent.ts'
import { importedHosts, importedOrigins } from '../../../mesh/authorization/imports.ts'
import { podMeta } from '../../../mesh/catalog/kubernetes.ts'
import { allowedOrigins, isLoopbackPort } from '../../../mesh/catalog/managed-service.ts'
import type { Upstream } from '../../../mesh/catalog/service.ts'
import { holdPortKey, isManaged } from '../../../mesh/catalog/single-host.ts'
import { hostsOfService, splitHost } from '../../../mesh/names/imported-hosts.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { protocolIn } from '../../../mesh/sharing/terms.ts'
import type { UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import type { Dialled } from './upstreams.ts'

export function webAccessOf(
  { upstream, proxy, isHostWide }: Pick<Dialled, 'upstream' | 'proxy' | 'isHostWide'>,
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
): Pick<UpstreamResource, 'webAccess' | 'portAccess' | 'nameAccess' | 'refusesLocalCookies'> {
  const own = allowedOrigins(upstream)
  // No browser runs in a pod, and a gateway serves browsers on purpose.
  const isGuarded = proxy.kind === 'connect-proxy' && !proxy.meta?.[podMeta.uid] && isLoopbackPort(upstream)
  const isImportedPort = isManaged(proxy) && Boolean(upstream.localBindPort)
  if (own === undefined && !isHostWide && !isGuarded && !isImportedPort) return {}
  const { destinationName, destinationPeer: peer = '' } = upstream
  const service = nameKey(destinationName)
  const entries = storedImportsOf(peer, tables, builder)
  const origins = [...new Set([...(own ?? []), ...importedOrigins(entries, service, peer)])]
  const hosts = hostsOfService(importedHosts(entries), { service, peer: nameKey(peer) }).map(each => splitHost(each).host)
  const access = { origins, hosts }
  return {
    ...(own ? { webAccess: access } : isGuarded && { portAccess: access }),
    ...(isHostWide && { nameAccess: access }),
    ...(isImportedPort && origins.length === 0 && { refusesLocalCookies: true }),
  }
}

/**
 * Keeps a port open while its peer does not export the service, so that no other program takes the port and its calls. Returns a target
 * that refuses every call, or undefined unless the upstream asks to hold its port.
 */
export function heldTarget(upstream: Upstream, builder: SnapshotBuilder, context: SnapshotContext) {
  const { destinationName: service, destinationPeer: peer = '', config } = upstream
  if (config?.[holdPortKey] !== true) return undefined
  const protocol = protocolIn(builder.read(context.tables.peering(peer))?.terms, service)
  const shareEnd = shareEndOf(`${peer} does not share it with this cluster`, `ask the operator of ${peer}`)
  return { service, peer, protocol, sni: '', spiffeIds: [], endpoints: '', ...shareEnd }
}
