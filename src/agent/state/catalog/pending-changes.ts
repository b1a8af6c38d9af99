/**
 * The servers' records of changes to apps and ports that an agent has not registered yet. A record is written in the transaction of the
 * config entries that belong to it, and is deleted only once the catalog shows its effect.
 */
import { type PendingChange, isApplied, withChange } from '../../../mesh/catalog/managed-service.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { isManaged } from '../../../mesh/catalog/single-host.ts'
import { isSameName, sidecarId } from '../../../mesh/names/service-name.ts'
import type { Compare, Op, Store } from '../store/store.ts'
import { commit, putRecord, unchanged } from './commit.ts'
import { keys } from './keys.ts'
import type { Tables } from './tables/tables.ts'
import type { Reading } from './tables/topics.ts'

/** Operations and conditions that are added to a change of config entries. */
export interface Alongside {
  ops: Op[]
  compare: Compare[]
}

/** Returns a sidecar as it is in effect. `reads` records the dependency. */
export function withPending(
  instance: CheckServiceNode,
  tables: Pick<Tables, 'pendingChanges'>,
  reads?: { read<T>(reading: Reading<T>): T },
): CheckServiceNode {
  const { node, service } = instance
  if (!isManaged(service)) return instance
  const reading = tables.pendingChanges.get(node.node, service.proxy.destinationServiceId ?? '')
  const change = reads ? reads.read(reading) : reading.value
  return change ? { ...instance, service: { ...service, proxy: withChange(service.proxy, change) } } : instance
}

/** Lists the sidecars that `share --app` or `import --listen` have registered for a service, as they are in effect. */
export function managedSidecars(service: string, tables: Tables): CheckServiceNode[] {
  return tables.connectInstances(service).value.flatMap(each => (isManaged(each.service) ? withPending(each, tables) : []))
}

/** Returns the write that stores a change. It has no operation if the change is in effect already. */
export function putPending(node: string, change: PendingChange, tables: Tables): Alongside {
  const key = keys.pendingChange(node, change.service)
  const before = tables.pendingChanges.get(node, change.service).value
  const sidecar = tables.serviceOf(node, sidecarId(change.service))
  const compare = [unchanged(key, before), unchanged(keys.service(node, sidecarId(change.service)), sidecar)]
  if (sidecar && isApplied(withChange(sidecar.proxy, before ?? {}), change)) return { ops: [], compare }
  const closedPorts = change.closedPorts && [...(before?.closedPorts ?? []), ...change.closedPorts]
  return { ops: [putRecord(key, { ...change, closedPorts, node })], compare }
}

/**
 * Deletes the node's changes that have reached the catalog, and returns the others. `registered` names the managed services of its agent.
 * Their changes are kept while the catalog lacks them, because the agent may still report the former registration.
 */
export async function collectPending(
  node: string,
  registered: readonly string[],
  { store, tables }: { store: Store; tables: Tables },
): Promise<PendingChange[]> {
  const ofNode = () => [...tables.pendingChanges.values()].filter(each => isSameName(each.node, node))
  if (ofNode().length === 0) return []
  return commit(store, tables, () => {
    const done = ofNode().filter(change => {
      const sidecar = tables.serviceOf(node, sidecarId(change.service))
      return sidecar && isManaged(sidecar) ? isApplied(sidecar.proxy, change) : !registered.includes(change.service)
    })
    const compare = done.map(each => unchanged(keys.pendingChange(node, each.service), each))
    return { result: ofNode().filter(each => !done.includes(each)), compare, ops: compare.map(({ key }): Op => ({ op: 'delete', key })) }
  })
}
