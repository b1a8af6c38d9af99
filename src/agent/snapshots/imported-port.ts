/** The parts of a snapshot that only the ports of `import --listen` have. */
import { importedHosts } from '../../mesh/authorization/imports.ts'
import { allowedOrigins } from '../../mesh/catalog/managed-service.ts'
import type { Upstream, NodeService } from '../../mesh/catalog/service.ts'
import { holdPortKey } from '../../mesh/catalog/single-host.ts'
import { coversService, servicePlaceholder } from '../../mesh/names/imported-hosts.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import { hasEnded } from '../../mesh/peering/peering.ts'
import { shareOf } from '../../mesh/sharing/terms.ts'
import type { UpstreamResource } from '../../mesh/snapshot/snapshot.ts'
import { refusedCaller } from './consent.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

export function webAccessOf(
  upstream: Upstream,
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
): Pick<UpstreamResource, 'webAccess'> {
  const origins = allowedOrigins(upstream)
  if (origins === undefined) return {}
  const service = nameKey(upstream.destinationName)
  const entry = builder.read(tables.configEntry('imported-services', upstream.destinationPeer ?? ''))
  const hosts = importedHosts(entry ? [entry] : [])
    .filter(each => coversService(each.service, service))
    .map(({ host }) => host.replace(servicePlaceholder, () => `${service}.`))
  return { webAccess: { origins, hosts } }
}

/**
 * Keeps a port open while its peer does not offer the service, so that no other program takes the port and its calls. Returns a target
 * that fails every call, or undefined unless the upstream asks to hold its port.
 */
export function heldTarget(
  { upstream, proxy }: { upstream: Upstream; proxy: NodeService },
  builder: SnapshotBuilder,
  context: SnapshotContext,
) {
  const { destinationName: service, destinationPeer: peer = '', config } = upstream
  if (config?.[holdPortKey] !== true) return undefined
  const peering = builder.read(context.tables.peering(peer))
  const { terms } = peering ?? {}
  const share = shareOf(terms, service, proxy.proxy.destinationServiceName ?? '')
  const protocol = (share ?? terms?.grants.find(each => isSameName(each.service, service)))?.protocol ?? 'tcp'
  const target = { service, peer, protocol, sni: '', spiffeIds: [], endpoints: '' }
  if (!peering || hasEnded(peering) || !share || 'how' in share)
    return { ...target, shareEnd: `${peer} does not share it with this cluster; ask the operator of ${peer}` }
  const refused = refusedCaller(proxy, service, peer, builder, context)
  return refused === undefined ? { ...target, outage: { expiresAt: share.expiresAt } } : { ...target, refusedCaller: refused }
}
