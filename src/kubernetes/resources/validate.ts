/**
 * Validates a custom resource at `kubectl apply`. A resource is rejected only for errors in the resource itself, so that resources can be
 * applied in any order. The webhook's callers are not authenticated, so warnings that would reveal stored rules appear only in the
 * resource's status.
 */
import { protocolNotes } from '../../agent/apis/http/endpoints/config/protocol-notes.ts'
import { ownNotes } from '../../agent/apis/http/endpoints/config/write-warnings.ts'
import { checkedGuest } from '../../agent/mesh/peering/guest-certificates.ts'
import { MeshError } from '../../lib/errors.ts'
import { configEntryName, normaliseConfigEntry } from '../../mesh/validation/config-entry-check.ts'
import type { ConfigEntry, ConfigEntryKind } from '../../mesh/config/config-entry.ts'
import { restrictionNotes } from '../../mesh/validation/restrictions.ts'
import type { CustomResource } from '../api/objects.ts'
import type { Cluster } from '../cluster.ts'
import { policyRefusal } from '../controllers/peer-rules.ts'
import { guestOf } from './guest-spec.ts'
import { resourceKinds } from './kinds.ts'
import { importsOf, policyNotes, shareOf } from './sharing-specs.ts'
import { entryOf, parseSpec, PeeringSpec } from './specs.ts'
import { partitionOfResource } from './status.ts'

/** Returns the warnings. `former` is the version that an update replaces. */
export function validateResource(resource: CustomResource, former: CustomResource | null, cluster: Cluster): string[] {
  const kind = resourceKinds.find(each => each.kind === resource.kind)?.entry
  // The API server drops a warning with a line break.
  return [...new Set(kind ? entryWarnings(kind, resource, former, cluster) : otherWarnings(resource, cluster))].map(each =>
    each.replaceAll(/\s+/g, ' '),
  )
}

function entryWarnings(kind: ConfigEntryKind, resource: CustomResource, former: CustomResource | null, cluster: Cluster): string[] {
  const partition = partitionOfResource(cluster.settings, resource)
  const normal = (entry: ConfigEntry | undefined) => entry && normaliseConfigEntry(entry, partition)
  const entry = entryOf(kind, resource, partition)
  let before: ConfigEntry | undefined
  try {
    before = former ? entryOf(kind, former, partition) : undefined
  } catch (error) {
    if (!(error instanceof MeshError)) throw error
  }
  // With a mesh gateway, the controller peers through it unless the resource says otherwise.
  if (before?.kind === 'mesh' && entry?.kind === 'mesh' && cluster.settings.meshGateway) entry.peering ??= before.peering
  const tables = cluster.agent.partitions?.get(partition)?.tables
  return [
    ...(entry ? ownNotes(entry, cluster.agent.config.datacenter, partition) : []),
    ...restrictionNotes(normal(before), normal(entry), { isComplete: true }),
    ...(entry && tables ? protocolNotes(tables, { kind, name: configEntryName(entry) }, entry) : []),
  ]
}

function otherWarnings(resource: CustomResource, cluster: Cluster): string[] {
  const namespace = resource.metadata.namespace!
  if (resource.kind === 'Share')
    return shareOf(resource).callers.flatMap(({ peer }) => policyRefusal(cluster, namespace, 'shareFrom', peer) ?? [])
  if (resource.kind === 'Import')
    return importsOf(resource).flatMap(({ name }) => policyRefusal(cluster, namespace, 'importInto', name) ?? [])
  if (resource.kind === 'PeerPolicy') return policyNotes(resource)
  // Skip the certificates' validity dates here. The controller checks them, and accepts an expired certificate if it is already stored.
  if (resource.kind === 'Guest') checkedGuest(guestOf(resource), undefined, -Infinity)
  else parseSpec(PeeringSpec, resource.spec)
  return []
}
