/** Selects the resources of a partition, and reports the outcome of each in its conditions. */
import { actingAs, type CommittedChange } from '../../agent/lib/actor.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { compareText } from '../../lib/collections/order.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { hasStatus } from '../api/client.ts'
import { keyOf, type CustomResource } from '../api/objects.ts'
import type { Outcome, ResourceScope } from '../controllers/enforcement.ts'
import type { Scope } from '../controllers/work-queue.ts'
import { apiGroup } from '../conventions.ts'
import { partitionOfNamespace, type Settings } from '../settings.ts'
import { resourcePath, type ResourceKind } from './kinds.ts'

export { sourceMeta } from '../../mesh/sharing/claims.ts'

/** Attributes a write to a custom resource in the audit log. The Kubernetes audit log records who edited the resource. */
export function asResource<T>(source: string, operation: string, write: () => Promise<T>, changes: CommittedChange[] = []): Promise<T> {
  return actingAs({ operation, name: `Kubernetes resource ${source}`, changes }, write)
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

/** Returns the partition's resources in order of precedence: those in the servers' namespace first, and within each group the oldest first. */
export function resourcesOf(scope: Scope, kind: ResourceKind): CustomResource[] {
  const { resources, settings } = scope.cluster
  const rank = (each: CustomResource) => `${isOperators(scope, each) ? 0 : 1} ${each.metadata.creationTimestamp} ${keyOf(each)}`
  return [...resources.get(kind)!.items.values()]
    .filter(each => partitionOfResource(settings, each) === scope.parts.tables.partitionName)
    .sort((a, b) => compareText(rank(a), rank(b)))
}

/** A key function for `WorkQueue.follow`. It ignores changes of the status, which the controller writes itself. */
export function specChange(current: CustomResource | undefined, former: CustomResource | undefined): string | undefined {
  const version = ({ metadata }: Partial<CustomResource> = {}) =>
    JSON.stringify([metadata?.uid, metadata?.generation, metadata?.annotations])
  return version(current) === version(former) ? undefined : ''
}

/** Returns the context from which the warnings about a resource are computed. */
export function notesSource({ cluster: { agent }, parts: { tables } }: Scope) {
  return { tables, visible: tables, datacenter: agent.config.datacenter, trustDomain: agent.ca.trustDomain }
}

/**
 * Writes the outcome of `applied`, which resolves with notes for the user, to the resource's status. Returns the errors of `applied` and of
 * the status write.
 */
export async function report(
  scope: ResourceScope,
  kind: ResourceKind,
  resource: CustomResource,
  applied: Promise<string[]>,
): Promise<unknown[]> {
  const errors: unknown[] = []
  const notes = await applied.catch((error: unknown) => {
    errors.push(error)
    return [messageOf(error)]
  })
  const message = notes.join('; ').replaceAll(/\s+/g, ' ').trim().slice(0, 4096)
  const synced: Outcome =
    errors.length === 0 ? { status: 'True', reason: 'Applied', message } : { status: 'False', reason: 'NotApplied', message }
  const outcomes = [{ type: 'Synced', ...synced }]
  // An acceptor or a dialer has no rules for proxies to enforce.
  if (!kind.kind.startsWith('Peering'))
    outcomes.push({ type: 'Enforced', ...(errors.length === 0 ? scope.enforcement.outcomeOf(kind, resource) : { ...synced, message: '' }) })
  const { generation: observedGeneration, uid } = resource.metadata
  const before = resource.status?.conditions ?? []
  const conditions = outcomes.map((each, at) => {
    const lastTransitionTime =
      before[at]?.status === each.status ? before[at].lastTransitionTime : new Date().toISOString().replace(/\.\d+/, '')
    return Object.assign(each, { observedGeneration, lastTransitionTime })
  })
  if (isSameJson(before, conditions)) return errors
  try {
    await scope.cluster.client.send('PATCH', `${resourcePath(kind, resource)}/status`, { metadata: { uid }, status: { conditions } })
    // The next pass may begin before the informer has seen this write.
    Object.assign(resource, { status: { conditions } })
  } catch (error) {
    if (!hasStatus(error, 404)) errors.push(error)
  }
  return errors
}
