/** Marks the targets of a chain that are drained or stopping, so that the proxy prefers the others (mesh/balance/last-resort.ts). */
import { EffectiveAccess } from '../../../mesh/authorization/effective-access.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import type { UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { lastResortOf } from '../../state/catalog/drains.ts'
import { readTogether } from '../../state/catalog/tables/read-set.ts'
import { callerOf } from './consent.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/** Changes `resources`, which has the chain's upstreams by target ID. */
export function markLastResorts(
  resources: Map<string, UpstreamResource>,
  proxy: NodeService,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  if (resources.size < 2) return
  for (const [id, resource] of resources) {
    const lastResort = resource.lastResort ?? causeOf(resource, builder, context)
    if (lastResort) resources.set(id, { ...resource, lastResort })
  }
  if (proxy.kind === 'mesh-gateway' || !resources.values().some(each => each.lastResort)) return
  // Calls must not leave a peer for a local service that would deny them. A peer's denials are known from its terms.
  for (const [id, resource] of resources) {
    const isLocal = resource.peer === '' && !resource.partition
    if (isLocal && !resource.lastResort && denies(resource.service, proxy, builder, context))
      resources.set(id, { ...resource, lastResort: 'denies' })
  }
}

function causeOf({ service, peer, partition, endpoints }: UpstreamResource, builder: SnapshotBuilder, { tables }: SnapshotContext) {
  if (!partition) return lastResortOf(service, peer, tables, builder)
  // A service that is not exported has no endpoints, and must reveal nothing.
  if (endpoints === '') return undefined
  return builder.read(tables.foreign(partition).read(own => readTogether(reads => lastResortOf(service, '', own, reads))))
}

function denies(service: string, proxy: NodeService, builder: SnapshotBuilder, { tables, defaultAction }: SnapshotContext): boolean {
  const entries = {
    intentions: (name: string) => builder.read(tables.configEntry('service-intentions', name)),
    protocol: (name: string) => builder.read(tables.protocol(name)),
  }
  const context = { defaultAction: typeof defaultAction === 'function' ? builder.read(defaultAction()) : defaultAction }
  const { requests, isAudited } = new EffectiveAccess(entries, context).of({ name: callerOf(proxy) }, service)
  return requests === 'none' && !isAudited
}
