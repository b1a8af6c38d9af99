/** The member `Partition` of records in requests and answers. Stored records do not have it. */
import { isObject } from '../../lib/shape.ts'
import { badRequest } from './errors.ts'
import { EncodedJson, LazyList } from './json-text.ts'

/** Members that hold further records of the same partition. Others, such as upstreams and metadata, are left alone. */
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
 * The partition that the records of a request name; undefined for none. The operations of a transaction must all be in one; `chosen` is that of
 * those that name none.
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

/** Members of answers that hold records. `Services` may be a map of them. */
const shown = ['Node', 'Service', 'Check', 'Checks', 'Services', 'KV', 'Results', 'Nodes', 'Query'] as const

/** A copy of an answer in which each record, known by its `CreateIndex`, names its partition. Intentions name two under other names. */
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
