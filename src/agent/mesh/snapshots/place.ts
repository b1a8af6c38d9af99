/** Fills in the fields that say where a proxy runs, for `Self`, the snapshot resource with the proxy's own identity and settings. */
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import type { Cluster } from '../../state/catalog/partition-exports.ts'
import type { SnapshotContext } from './snapshot-builder.ts'

export function placeOf(context: SnapshotContext): Pick<Self, 'datacenter' | 'partition' | 'trustDomain' | 'isTemporary'> {
  const partition = context.tables.partitionName
  return {
    datacenter: context.datacenter,
    ...(partition !== defaultPartition && { partition }),
    trustDomain: context.ca.trustDomain,
    ...(context.isTemporary && { isTemporary: true }),
  }
}

export function clusterOf({ datacenter, ca }: SnapshotContext): Cluster {
  return { datacenter, trustDomain: ca.trustDomain }
}
