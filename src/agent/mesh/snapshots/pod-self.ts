/**
 * Fills in the fields of a sidecar's own settings (its `self` resource) that follow from the record of its Kubernetes pod
 * (mesh/catalog/kubernetes.ts).
 */
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { podMeta, podSourceAddress, type PodRecord } from '../../../mesh/catalog/kubernetes.ts'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { gatewayNames } from '../../state/catalog/observed-services.ts'
import type { ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { SnapshotTables } from './snapshot-builder.ts'

/** Returns the record of the sidecar's pod; undefined outside Kubernetes, and until a server has seen the pod's address. */
export function podOf(
  { node, service }: CheckServiceNode,
  reads: ReadSet,
  tables: Pick<SnapshotTables, 'pod'>,
): (PodRecord & { address: string }) | undefined {
  const uid = service.meta?.[podMeta.uid]
  const pod = uid ? reads.read(tables.pod(node.address)) : undefined
  return pod?.uid === uid ? pod : undefined
}

export function withPod(self: Self, instance: CheckServiceNode, reads: ReadSet, tables: SnapshotTables): Self {
  const pod = podOf(instance, reads, tables)
  const own = pod?.names.find(each => each.service === self.service)
  if (!pod || !own) return self
  const { namespace, name, mode, address, isCaptured } = pod
  const registered = self.app!
  const port = own.port ?? 0
  const loopback = { address: ipv4Loopback, sourceAddress: registered.sourceAddress ?? podSourceAddress }
  // These settings apply if the pod has a `mode`. The sidecar then connects to the app as a caller without the mesh would, so that the
  // app's rules for loopback clients do not apply.
  const adopted = isCaptured ? { address, port, fallback: loopback } : { ...loopback, port }
  return {
    ...self,
    pod: { namespace, name, mode, ports: own === pod.names[0] ? pod.ports : [] },
    app: mode ? adopted : { ...registered, ...(isCaptured && { fallback: { address } }) },
    draining: self.draining || !own.isSelected,
    ...(mode === 'observe' && observing(self, reads, tables)),
  }
}

function observing({ transparent, defaultAction }: Self, reads: ReadSet, tables: SnapshotTables): Partial<Self> {
  const gateways = defaultAction === 'deny' ? gatewayNames(tables, reads) : []
  return {
    defaultAction: 'allow',
    ...(gateways.length > 0 && { deniedByDefault: gateways }),
    ...(transparent && { transparent: { ...transparent, isPermissive: true } }),
  }
}
