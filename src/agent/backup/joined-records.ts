/**
 * The records of joined nodes, which a restore leaves unchanged. These nodes have certificates of this cluster's CA and report their
 * services themselves, and a node that was removed or a join token that was used up since the backup must not come back.
 */
import type { Node } from '../../mesh/catalog/node.ts'
import { keys } from '../catalog/keys.ts'
import { isProxyNode } from '../catalog/liveness-check.ts'
import { keyInPartition, placeOf } from '../store/partition-store.ts'

const isOfJoining = (key: string) =>
  [keys.member(''), keys.removedNode(''), keys.lostNode(''), keys.joinToken('')].some(prefix => key.startsWith(prefix))
const catalogKinds: ReadonlySet<string> = new Set(['node', 'service', 'check'])

type Stored = { key: string; value: Uint8Array }

/**
 * Returns a predicate for the keys of those records. `entries` are the archive's and the current entries; `nodes` are the catalog's node
 * records.
 */
export function joinedRecords(entries: Iterable<Stored>, nodes: Iterable<Stored> = []): (key: string) => boolean {
  const isOfNodes = recordsOfNodes(entries, keys.member(''), 'name')
  // A proxy that enrolled after the backup keeps running, and revocations must still name it.
  const isOfProxies = recordsOfNodes([...nodes].filter(isOfProxyNode), keys.node(''), 'node')
  return key => isOfJoining(keyInPartition(key)) || isOfNodes(key) || isOfProxies(key)
}

const isOfProxyNode = ({ value }: Stored) => isProxyNode(JSON.parse(Buffer.from(value).toString()) as Node)

/**
 * Returns a predicate for the catalog records of live servers, which each maintain their own. `present` are the current entries of the
 * store.
 */
export function recordsOfServers(present: Iterable<Stored>): (key: string) => boolean {
  return recordsOfNodes(present, keys.server(''), 'node')
}

/** Returns a predicate for the catalog records of the nodes that the entries under `prefix` name in their field `member`. */
function recordsOfNodes(entries: Iterable<Stored>, prefix: string, member: string): (key: string) => boolean {
  const nodes = new Set<string>()
  for (const { key, value } of entries) {
    if (!keyInPartition(key).startsWith(prefix)) continue
    const { [member]: name, isAbsent } = JSON.parse(Buffer.from(value).toString()) as Record<string, unknown>
    if (typeof name === 'string' && !isAbsent) nodes.add(`${placeOf(key)?.partition}/${keys.node(name).split('/')[1]!}`)
  }
  return key => {
    const [kind = '', node = ''] = keyInPartition(key).split('/', 2)
    return catalogKinds.has(kind) && nodes.has(`${placeOf(key)?.partition}/${node}`)
  }
}
