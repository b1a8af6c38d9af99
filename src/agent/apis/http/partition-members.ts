/** Reads and writes the `Partition` field of records in requests and responses. Stored records do not have that field. */
import { isObject } from '../../../lib/shape.ts'
import { badRequest } from './errors.ts'
import { EncodedJson, LazyList } from './json-text.ts'

/** JSON fields that hold nested records of the same partition. Other fields, such as upstreams and metadata, are not searched. */
const holders: ReadonlySet<string> = new Set(['service', 'check', 'checks', 'node', 'kv', 'connect', 'sidecarservice', 'sidecar_service'])

/** Calls back for each `Partition` member of the records in a request. */
function eachMember(value: unknown, visit: (record: Record<string, unknown>, key: string) => void): void {
  if (Array.isArray(value)) for (const each of value) eachMember(each, visit)
  else if (isObject(value)) {
    for (const key of Object.keys(value)) {
      if (key.toLowerCase() === 'partition') visit(value, key)
      else if (holders.has(key.toLowerCase())) eachMember(value[key], visit)
    }
  }
}

/**
 * Returns the partition that the records of a request name, if any. All operations of a transaction must be in one partition; an operation
 * that names none is in `chosen`.
 */
export function partitionIn(body: unknown, chosen: string): string | undefined {
  const named = (value: unknown): string[] => {
    const found: string[] = []
    eachMember(value, (record, key) => {
      const name = record[key] ?? ''
      if (typeof name !== 'string') throw badRequest(`${key} must be the name of a partition`)
      if (name !== '') found.push(name.toLowerCase())
    })
    return found
  }
  const lists = (Array.isArray(body) ? body : [body]).map(named)
  if (lists.every(each => each.length === 0)) return undefined
  const [first, second] = new Set(lists.flatMap(each => (each.length === 0 ? chosen : each)))
  if (second !== undefined) throw twoPartitions(first!, second)
  return first
}

export function twoPartitions(one: string, other: string): Error {
  const [a, b] = [one, other].map(each => JSON.stringify(each.slice(0, 80)))
  return badRequest(`the request is about the partitions ${a} and ${b}; name the same one everywhere in it`)
}

export function removePartitions(body: unknown, onlyOutermost: boolean): void {
  eachMember(body, (record, key) => (onlyOutermost && record !== body) || delete record[key])
}

/** Response fields that hold nested records. `Services` may be a map of records. */
const shown = ['Node', 'Service', 'Check', 'Checks', 'Services', 'KV', 'Results', 'Nodes', 'Query'] as const

/**
 * Copies a response and adds `Partition` to each record, which is recognized by its `CreateIndex`. Intentions are skipped: they name their
 * two partitions in other fields.
 */
export function withPartition(value: unknown, partition: string): unknown {
  if (value instanceof EncodedJson) return value
  if (value instanceof LazyList) return new LazyList(value.items, item => withPartition(value.encode(item), partition), value.keyOf)
  if (Array.isArray(value)) return value.map(each => withPartition(each, partition))
  if (!isObject(value) || 'SourceName' in value) return value
  const copy = typeof value['CreateIndex'] === 'number' ? { ...value, Partition: value['Partition'] ?? partition } : { ...value }
  for (const name of shown) {
    const member = value[name]
    if (typeof member !== 'object' || member === null) continue
    const isMap = name === 'Services' && !Array.isArray(member) && !(member instanceof LazyList)
    const each = isMap && Object.entries(member).map(([id, service]) => [id, withPartition(service, partition)])
    Object.assign(copy, { [name]: each ? Object.fromEntries(each) : withPartition(member, partition) })
  }
  return copy
}
