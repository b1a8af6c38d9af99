/**
 * The records that a restore leaves to the nodes which joined this cluster. Their certificates are of its CA, what was removed or used up since must
 * not come back, and they report themselves what they run.
 */
import type { Node } from '../../mesh/catalog/node.ts'
import { keys } from '../catalog/keys.ts'
import { isProxyNode } from '../catalog/liveness-check.ts'
import { keyInPartition, placeOf } from '../store/partition-store.ts'

const isOfJoining = (key: string) =>
  [keys.member(''), keys.removedNode(''), keys.lostNode(''), keys.joinToken('')].some(prefix => key.startsWith(prefix))
const catalogKinds: ReadonlySet<string> = new Set(['node', 'service', 'check'])

type Stored = { key: string; value: Uint8Array }

/** Tells them from the records of others. `entries` are those of the archive and those that are present; `nodes` are those of the catalog. */
export function joinedRecords(entries: Iterable<Stored>, nodes: Iterable<Stored> = []): (key: string) => boolean {
  const isOfNodes = recordsOfNodes(entries, keys.member(''), 'name')
  // A proxy that enrolled after the backup keeps running, and revocations must still name it.
  const isOfProxies = recordsOfNodes([...nodes].filter(isOfProxyNode), keys.node(''), 'node')
  return key => isOfJoining(keyInPartition(key)) || isOfNodes(key) || isOfProxies(key)
}

const isOfProxyNode = ({ value }: Stored) => isProxyNode(JSON.parse(Buffer.from(value).toString()) as Node)

/** Of the servers that live: each keeps the records of its node itself. `present` are the entries of their store. */
export function recordsOfServers(present: Iterable<Stored>): (key: string) => boolean {
  return recordsOfNodes(present, keys.server(''), 'node')
}

/** The catalog's records of nodes that a member names in the entries under a prefix. */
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
