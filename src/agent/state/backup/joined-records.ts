/**
 * The records of joined nodes, which a restore leaves unchanged. These nodes have certificates of this cluster's CA, and report their
 * services themselves. Restoring their records would also bring back nodes that were removed, and join tokens that were used up, since the
 * backup.
 */
import type { Node } from '../../../mesh/catalog/node.ts'
import { keys } from '../catalog/keys.ts'
import { isProxyNode } from '../catalog/liveness-check.ts'
import { keyInPartition, placeOf } from '../store/partition-store.ts'

const isOfJoining = (key: string) =>
  [keys.member(''), keys.removedNode(''), keys.lostNode(''), keys.joinToken(''), 'holder/'].some(prefix => key.startsWith(prefix))
const catalogKinds: ReadonlySet<string> = new Set(['node', 'service', 'check'])

type Stored = { key: string; value: Uint8Array }

/**
 * Returns a predicate for the keys of those records. `entries` are the archive's and the current entries; `nodes` are the catalog's node
 * records. `isNewer` selects the records that a later backup has ended, and that are restored after all.
 */
export function joinedRecords(
  entries: readonly Stored[],
  nodes: Iterable<Stored>,
  isNewer: (key: string) => boolean,
): (key: string) => boolean {
  const isOfNodes = recordsOfNodes(
    entries.filter(({ key }) => !isNewer(key)),
    keys.member(''),
    'name',
  )
  // An agentless proxy that enrolled after the backup keeps running. Keep its node, so that commands that revoke access can still list it.
  const isOfProxies = recordsOfNodes([...nodes].filter(isOfProxyNode), keys.node(''), 'node')
  return key => (isOfJoining(keyInPartition(key)) && !isNewer(key)) || isOfNodes(key) || isOfProxies(key)
}

const isOfProxyNode = ({ value }: Stored) => isProxyNode(JSON.parse(Buffer.from(value).toString()) as Node)

/**
 * Returns a predicate for the catalog records of live servers, which each maintain their own. `present` are the current entries of the
 * store.
 */
export function recordsOfServers(present: Iterable<Stored>): (key: string) => boolean {
  return recordsOfNodes(present, keys.server(''), 'node')
}

/**
 * Returns a predicate for the catalog records of some nodes. Each entry under `prefix` has one node's name in the field that `member`
 * selects.
 */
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
