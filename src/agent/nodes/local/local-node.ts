/**
 * The identity of this agent's node. The id is stored with the data, so a renamed agent is still the same node, and its former names are
 * removed. In a cluster with a single server, any other server node in the catalog is this node under its name from before a rename or
 * restore.
 */
import { randomUUID } from 'node:crypto'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { keys } from '../../state/catalog/keys.ts'
import { livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Store } from '../../state/store/store.ts'

export interface LocalNode {
  id: string
  /** Unique for each data directory, even if the configuration gives several the same node id. */
  data: string
}

/** Reads the identity of the data directory, or creates one. `isFirst` is set for new data and for data of releases without an identity. */
export async function openLocalNode(
  store: Store,
  tables: Tables,
  { nodeName, nodeId }: { nodeName: string; nodeId?: string },
  sharesCatalog = false,
): Promise<LocalNode & { isFirst: boolean }> {
  const entry = await store.get(keys.localNode())
  const stored = entry && readLocalNode(entry.value)
  // With several servers, other agents in the catalog are not former names of this one.
  const [former] = sharesCatalog ? [] : formerNodes(tables, { id: '', node: nodeName }, true)
  const before = tables.node(nodeName).value?.id || (former && tables.node(former).value?.id)
  const local: LocalNode = { id: nodeId ?? stored?.id ?? (before || randomUUID()), data: stored?.data ?? randomUUID() }
  if (stored?.id !== local.id || stored.data !== local.data) {
    await store.txn({ ops: [{ op: 'put', key: keys.localNode(), value: Buffer.from(JSON.stringify(local)) }] })
  }
  return { ...local, isFirst: stored === undefined && !sharesCatalog }
}

export function readLocalNode(value: Uint8Array): LocalNode | undefined {
  const { id, data } = JSON.parse(Buffer.from(value).toString()) as Partial<LocalNode>
  return typeof id === 'string' && typeof data === 'string' ? { id, data } : undefined
}

/**
 * Returns the other names under which the catalog has this node. With `anyAgent`, every node for which `isAgent` is true counts, whatever
 * its id. Use that for restored data, and for data of releases that gave a renamed node a new id. Otherwise such a node with another id was
 * registered on purpose, to mirror another cluster.
 */
export function formerNodes(tables: Tables, own: { id: string; node: string }, anyAgent: boolean): string[] {
  return tables
    .nodes()
    .value.filter(
      ({ node, id }) => !isSameName(node, own.node) && ((own.id !== '' && id === own.id) || (anyAgent && isAgent(tables, node))),
    )
    .map(({ node }) => node)
}

/** True for a node that a server registered for itself: only such a node has the `consul` service, a liveness check and a version. */
export function isAgent(tables: Tables, name: string): boolean {
  const meta = tables.node(name).value?.meta ?? {}
  return (
    tables.serviceOf(name, 'consul')?.service === 'consul' &&
    tables.checkOf(name, livenessId) !== undefined &&
    meta['consul-version'] !== undefined &&
    meta['external-node'] === undefined
  )
}
