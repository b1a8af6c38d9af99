/** Selects the resources of a partition, and reports the outcome of each in its Synced condition. */
import { actingAs } from '../../agent/audit/actor.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { compareText } from '../../lib/collections/order.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { hasStatus } from '../api/client.ts'
import { keyOf, type CustomResource } from '../api/objects.ts'
import type { Scope } from '../controllers/work-queue.ts'
import { apiGroup } from '../conventions.ts'
import { partitionOfNamespace, type Settings } from '../settings.ts'
import { resourcePath, type ResourceKind } from './kinds.ts'

export { sourceMeta } from '../../mesh/sharing/claims.ts'

/** Attributes a write to a custom resource in the audit log. Who edited the resource is in the audit log of Kubernetes. */
export function asResource<T>(source: string, operation: string, write: () => Promise<T>): Promise<T> {
  return actingAs({ operation, name: `Kubernetes resource ${source}` }, write)
}

export function isOperators({ cluster }: Scope, { metadata }: CustomResource): boolean {
  return metadata.namespace === cluster.settings.namespace
}

export function operatorsOnly({ cluster }: Scope, what: string): MeshError {
  return new MeshError('permission-denied', `${what} affects the whole mesh; create it in the namespace ${cluster.settings.namespace}`)
}

export function partitionOfResource(settings: Settings, { metadata }: CustomResource): string {
  if (metadata.namespace !== settings.namespace) return partitionOfNamespace(settings, metadata.namespace!)
  return metadata.annotations?.[`${apiGroup}/partition`] ?? defaultPartition
}

/** In order of precedence: the operator's first, then by age. */
export function resourcesOf(scope: Scope, kind: ResourceKind): CustomResource[] {
  const { resources, settings } = scope.cluster
  const rank = (each: CustomResource) => `${isOperators(scope, each) ? 0 : 1} ${each.metadata.creationTimestamp} ${keyOf(each)}`
  return [...resources.get(kind)!.items.values()]
    .filter(each => partitionOfResource(settings, each) === scope.parts.tables.partitionName)
    .sort((a, b) => compareText(rank(a), rank(b)))
}

/** For `WorkQueue.follow`: ignores a change of the status, which may be our own. */
export function specChange(current: CustomResource | undefined, former: CustomResource | undefined): string | undefined {
  const version = ({ metadata }: Partial<CustomResource> = {}) =>
    JSON.stringify([metadata?.uid, metadata?.generation, metadata?.annotations])
  return version(current) === version(former) ? undefined : ''
}

/** The source of the warnings about a resource. */
export function notesSource({ cluster: { agent }, parts: { tables } }: Scope) {
  return { tables, visible: tables, datacenter: agent.config.datacenter, trustDomain: agent.ca.trustDomain }
}

/** `applied` resolves with notes for the user. Returns the errors: its own, and that of writing the status. */
export async function report(scope: Scope, kind: ResourceKind, resource: CustomResource, applied: Promise<string[]>): Promise<unknown[]> {
  const errors: unknown[] = []
  const notes = await applied.catch((error: unknown) => {
    errors.push(error)
    return [messageOf(error)]
  })
  const [status, reason] = errors.length === 0 ? ['True', 'Applied'] : ['False', 'NotApplied']
  const message = notes.join('; ').replaceAll(/\s+/g, ' ').trim().slice(0, 4096)
  const { generation: observedGeneration, uid } = resource.metadata
  const before = resource.status?.conditions?.[0]
  if (before?.status === status && before.message === message && before.observedGeneration === observedGeneration) return errors
  const lastTransitionTime = before?.status === status ? before.lastTransitionTime : new Date().toISOString().replace(/\.\d+/, '')
  const conditions = [{ type: 'Synced', status, reason, message, observedGeneration, lastTransitionTime }]
  await scope.cluster.client
    .send('PATCH', `${resourcePath(kind, resource)}/status`, { metadata: { uid }, status: { conditions } })
    .catch((error: unknown) => hasStatus(error, 404) || errors.push(error))
  return errors
}
