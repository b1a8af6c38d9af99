/**
 * Decides which floors a change of the store raises. A topic is a named set of records that a blocking query waits on, and its index is the
 * newest revision among them. When a record is deleted or moves to another topic, that index could decrease. So the write also stores its
 * revision as a floor: a key with the name of the topic.
 * Floors of deleted names are merged into the floor of their class (see `classOf`). So there is at most one floor for each existing name,
 * plus `maxDead` (topics.ts).
 */
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { baseFloor, floorPrefix, floorValue, type Compare, type FloorRule, type Op, type ValueChange } from '../store/store.ts'
import { meshTarget } from './tables/instances-table.ts'
import { keys } from './keys.ts'
import { placeOf, storedKey } from '../store/partition-store.ts'

export { baseFloor }

type Read = (key: string) => Uint8Array | undefined
type StoredCheck = { serviceId: string }

const decoder = new TextDecoder()

/** Applies the floor rules within each partition. The names of a partition's floors start with the partition's prefix, as its keys do. */
export const catalogFloors: FloorRule = {
  raisedBy(change, read) {
    const place = placeOf(change.key)
    if (!place) return withinPartition.raisedBy(change, read)
    const stored = (key: string) => storedKey(place.partition, key)
    return withinPartition.raisedBy({ ...change, key: place.key }, key => read(stored(key))).map(stored)
  },
  raisedByPrefix(prefix) {
    const place = placeOf(prefix)
    if (!place) return withinPartition.raisedByPrefix(prefix)
    if (place.key === '' || place.key === floorPrefix) return []
    return withinPartition.raisedByPrefix(place.key)?.map(name => storedKey(place.partition, name))
  },
}

const withinPartition: FloorRule = {
  raisedBy(change, read) {
    try {
      return raisedBy(change, read)
    } catch {
      // A damaged record does not reveal its topics, so raise the floor of all topics.
      return [baseFloor]
    }
  },
  raisedByPrefix(prefix) {
    if (prefix.startsWith('kv/')) return [`kv-tree/${prefix.slice('kv/'.length)}`]
    return prefix.startsWith('imported-data/') ? [] : undefined
  },
}

function raisedBy(change: ValueChange, read: Read): readonly string[] {
  const [kind = '', first = ''] = change.key.split('/', 2)
  switch (kind) {
    case 'service':
      return change.before ? ofService(change.before, change.after, first) : []
    case 'check':
      return change.before ? ofCheck(change.before, change.after, first, read) : []
    case 'kv':
      return change.after ? [] : [`kv/${change.key.slice('kv/'.length)}`]
    case 'floor':
      return []
  }
  if (change.after) return []
  switch (kind) {
    case 'node':
      return ['nodes', 'node', `node-services/${nameOf(first)}`, `checks-node/${nameOf(first)}`]
    case 'config':
      return ['config', `config/${first}`]
    case 'imported':
      return [`imported/${first}`, `instances/${first}`]
    case 'ca':
      return first === 'root' ? ['ca-roots'] : []
    case 'acl':
      return aclTables.has(first) ? [`acl-${first}`] : []
    default:
      return listed.has(kind) ? [kind] : []
  }
}

/** Kinds whose records all belong to one topic, which is named after the kind. */
const listed: ReadonlySet<string> = new Set([
  'session',
  'query',
  'peering',
  'trust-bundle',
  'virtual-ip',
  'virtual-address',
  'pod',
  'service-route',
  'cluster-ip',
  'external-name',
  'suspension',
  'drain',
  'share-period',
  'pending',
  'history',
  'member',
  'partitions',
])
const aclTables: ReadonlySet<string> = new Set(['token', 'policy', 'role', 'auth-method', 'binding-rule', 'bootstrap', 'mode'])

function nameOf(part: string): string {
  return decodeURIComponent(part)
}

function ofService(before: Uint8Array, after: Uint8Array | undefined, node: string): string[] {
  const [old, next] = [serviceOf(before), after && serviceOf(after)]
  const floors = next ? [] : [`node-services/${nameOf(node)}`]
  if (!next || old.service !== next.service || old.tags.join('\0') !== next.tags.join('\0')) floors.push('services')
  const kept = next ? topicsOf(next) : []
  return [...floors, ...topicsOf(old).filter(topic => !kept.includes(topic))]
}

function ofCheck(before: Uint8Array, after: Uint8Array | undefined, nodePart: string, read: Read): string[] {
  if (after && isOfSameService(before, after)) return []
  const node = nameOf(nodePart)
  const { serviceId } = parse(before) as StoredCheck
  if (after && (parse(after) as StoredCheck).serviceId === serviceId) return []
  const floors = after ? [] : ['checks', `checks-node/${node}`]
  if (serviceId === '') return [...floors, `node-checks/${node}`]
  const service = read(keys.service(node, serviceId))
  return service ? [...floors, ...topicsOf(serviceOf(service))] : floors
}

const serviceMember = '"serviceId":'

/**
 * True if both JSON texts of a check are identical from `"serviceId":` on. Most writes change only a check's status, and this test avoids
 * parsing them. The marker cannot occur inside a value, where its quotes would be escaped.
 */
function isOfSameService(before: Uint8Array, after: Uint8Array): boolean {
  const [old, next] = [viewOf(before), viewOf(after)]
  const [from, to] = [old.indexOf(serviceMember), next.indexOf(serviceMember)]
  return from >= 0 && to >= 0 && old.length - from === next.length - to && old.compare(next, to, next.length, from, old.length) === 0
}

function viewOf(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}

/** The topics of services that an instance belongs to. */
export function topicsOf(service: NodeService): string[] {
  const target = meshTarget(service)
  return [
    `instances//${nameKey(service.service)}`,
    ...(target === undefined ? [] : [`connect//${nameKey(target)}`]),
    ...(service.kind === 'mesh-gateway' ? ['gateways'] : []),
  ]
}

function serviceOf(value: Uint8Array): NodeService {
  return parse(value) as NodeService
}

function parse(value: Uint8Array): unknown {
  return JSON.parse(decoder.decode(value))
}

/**
 * Returns the class of a topic, whose floor applies when the topic has no records: `config/KIND` for a config entry, `instances/PEER` for a
 * service, otherwise the text before the first slash. Undefined for a top-level class.
 */
export function classOf(topic: string): string | undefined {
  const first = topic.indexOf('/')
  if (first < 0) return undefined
  const isDeep = topic.startsWith('instances/') || topic.startsWith('connect/') || topic.startsWith('config/')
  const second = isDeep ? topic.indexOf('/', first + 1) : -1
  return topic.slice(0, second < 0 ? first : second)
}

/** Kinds of topics that have a separate floor for each node, service or peer name. */
const named: ReadonlySet<string> = new Set(['instances', 'connect', 'node-services', 'checks-node', 'node-checks', 'imported'])

/** True if the floor belongs to a single name, and so can be merged into the floor of its class once that name is deleted. */
export function isNamed(floor: string): boolean {
  const slash = floor.indexOf('/')
  return slash > 0 && slash < floor.length - 1 && named.has(floor.slice(0, slash))
}

/** Returns the topic that has an index for as long as the floor's node, service or peer exists. */
export function subjectOf(floor: string): string {
  if (floor.startsWith('node-checks/')) return `node-services/${floor.slice('node-checks/'.length)}`
  const isOfPeer = floor.startsWith('instances/') && floor.indexOf('/', 'instances/'.length) < 0
  return isOfPeer ? `imported/${floor.slice('instances/'.length)}` : floor
}

/** Returns the transaction that deletes these floors and raises the floors of their classes instead. */
export function mergeFloors(floors: readonly (readonly [name: string, revision: number])[]): { ops: Op[]; compare: Compare[] } {
  const classes = new Set(floors.map(([name]) => classOf(name)!))
  return {
    ops: [
      ...[...classes].map((name): Op => ({ op: 'put', key: `${floorPrefix}${name}`, value: floorValue })),
      ...floors.map(([name]): Op => ({ op: 'delete', key: `${floorPrefix}${name}` })),
    ],
    compare: floors.map(([name, modRevision]) => ({ key: `${floorPrefix}${name}`, modRevision })),
  }
}
