/**
 * In-memory table of imported services, stored by peer and separate from the local catalog. The instances of a service (a set) are stored
 * in chunks under a generation id. A set becomes visible all at once, when its record names that generation. Changed chunks of the current
 * generation also become visible only with the record.
 * Unchanged instances stay the same objects. They are shared between readers, so do not modify them.
 */
import type { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import type { Change, ImportedService } from '../records.ts'
import type { Reading, Topics } from './topics.ts'
import { compareText } from '../../../../lib/collections/order.ts'

interface ImportedSet {
  record: ImportedService
  /** Instances, sorted by node name and service id. */
  instances: CheckServiceNode[]
  /** True if the number of chunks matches the record, and no chunk has changed since the record was written. */
  whole: boolean
  /** Chunks changed since the record was applied, by name: their former contents, and the revision of the change. */
  altered: Map<string, { before: readonly CheckServiceNode[]; revision: number }>
}

type Chunks = Map<string, readonly CheckServiceNode[]>

export class ImportedTable {
  readonly #topics: Topics
  /** Sets by peer, then by lower-case service name. */
  readonly #sets = new Map<string, Map<string, ImportedSet>>()
  /** Chunks by peer, lower-case service name, generation and chunk name. */
  readonly #chunks = new Map<string, Map<string, Map<string, Chunks>>>()

  constructor(topics: Topics) {
    this.#topics = topics
  }

  clear(): void {
    this.#sets.clear()
    this.#chunks.clear()
  }

  /** Applies the change of one chunk. Within a revision, call this for all chunks before `applyRecord`. */
  applyChunk(change: Change): void {
    const [peer, service, generation, chunk] = change.path as [string, string, string, string]
    const current = this.#sets.get(peer)?.get(service)
    if (current?.record.generation === generation) {
      const before = current.altered.get(chunk)?.before ?? this.#chunksOf(current.record, service)?.get(chunk) ?? []
      current.altered.set(chunk, { before, revision: change.modifyIndex })
      // The set counts as incomplete until a record of the same revision confirms the change.
      current.whole = false
    }
    if (change.value !== undefined) {
      const instances = (change.value as CheckServiceNode[]).map(instance => withIndexes(instance, change))
      inner(inner(inner(this.#chunks, peer), service), generation).set(chunk, instances)
      return
    }
    const ofPeer = this.#chunks.get(peer)
    const ofService = ofPeer?.get(service)
    const ofGeneration = ofService?.get(generation)
    ofGeneration?.delete(chunk)
    if (ofGeneration?.size === 0) ofService!.delete(generation)
    if (ofService?.size === 0) ofPeer!.delete(service)
    if (ofPeer?.size === 0) this.#chunks.delete(peer)
  }

  applyRecord(change: Change): void {
    const [peer, service] = change.path as [string, string]
    const sets = inner(this.#sets, peer)
    const before = sets.get(service)
    const record = change.value as ImportedService | undefined
    if (record) {
      const chunks = this.#chunksOf(record, service)
      const amended = before?.record.generation === record.generation ? before : undefined
      const lawful = [...(amended?.altered.values() ?? [])].every(each => each.revision === change.modifyIndex)
      const instances = amended ? amend(amended, chunks) : assemble(chunks)
      sets.set(service, { record, instances, whole: lawful && chunks?.size === record.chunks, altered: new Map() })
    } else {
      sets.delete(service)
    }
    if (sets.size === 0) this.#sets.delete(peer)
    if (sets.size > 0) this.#topics.touch(`imported/${peer}`)
    else this.#topics.lose(`imported/${peer}`)
    if (record) this.#topics.touch(`instances/${peer}/${service}`)
    else this.#topics.lose(`instances/${peer}/${service}`)
  }

  instances(service: string, peer: string): Reading<CheckServiceNode[]> {
    const name = nameKey(service)
    return this.#topics.read(this.#sets.get(peer)?.get(name)?.instances ?? [], `instances/${peer}/${name}`)
  }

  /** The virtual proxies that an exporter sends for a mesh service. */
  connectInstances(service: string, peer: string): Reading<CheckServiceNode[]> {
    const reading = this.instances(`${service}-sidecar-proxy`, peer)
    return { ...reading, value: reading.value.filter(instance => instance.service.kind === 'connect-proxy') }
  }

  services(peer: string): Reading<ImportedService[]> {
    const sets = [...(this.#sets.get(peer)?.values() ?? [])]
    const records = sets.map(set => set.record).sort((a, b) => compareText(a.service, b.service))
    return this.#topics.read(records, `imported/${peer}`)
  }

  /** Returns the stored record of a set, without topics to wait on. Meant for the code that writes imports. */
  record(peer: string, service: string): ImportedService | undefined {
    return this.#sets.get(peer)?.get(nameKey(service))?.record
  }

  sets(peer: string): Iterable<{ record: ImportedService; whole: boolean }> {
    return this.#sets.get(peer)?.values() ?? []
  }

  isWhole(peer: string, service: string): boolean {
    return this.#sets.get(peer)?.get(nameKey(service))?.whole ?? false
  }

  peers(): Iterable<string> {
    return new Set([...this.#sets.keys(), ...this.#chunks.keys()])
  }

  /** Returns the generations whose chunks are stored but unused: they were replaced, or a crash interrupted their write. */
  staleGenerations(peer: string, service?: string): { service: string; generation: string }[] {
    const ofPeer = this.#chunks.get(peer)
    const names = service === undefined ? [...(ofPeer?.keys() ?? [])] : [nameKey(service)]
    return names.flatMap(name => {
      const current = this.record(peer, name)?.generation
      const generations = [...(ofPeer?.get(name)?.keys() ?? [])]
      return generations.filter(each => each !== current).map(generation => ({ service: name, generation }))
    })
  }

  #chunksOf({ peer, generation }: ImportedService, service: string): Chunks | undefined {
    return this.#chunks.get(peer)?.get(service)?.get(generation)
  }
}

function assemble(chunks: Chunks | undefined): CheckServiceNode[] {
  const all = Array.from(chunks?.values() ?? []).flat()
  const placed = all.map(instance => ({ instance, node: nameKey(instance.node.node) }))
  placed.sort((a, b) => compareText(a.node, b.node) || compareText(a.instance.service.id, b.instance.service.id))
  return placed.map(each => each.instance)
}

/** Updates only the instances of changed chunks. */
function amend({ instances, altered }: ImportedSet, chunks: Chunks | undefined): CheckServiceNode[] {
  if (altered.size === 0) return instances
  const made = [...instances]
  for (const [chunk, { before }] of altered) {
    for (const instance of before) made.splice(placeOf(instance, made), 1)
    for (const instance of chunks?.get(chunk) ?? []) made.splice(placeOf(instance, made), 0, instance)
  }
  return made
}

/** Binary search: returns the position in `sorted` at which `instance` is, or belongs. */
function placeOf(instance: CheckServiceNode, sorted: readonly CheckServiceNode[]): number {
  const node = nameKey(instance.node.node)
  let [low, high] = [0, sorted.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    const other = sorted[middle]!
    const order = compareText(nameKey(other.node.node), node) || compareText(other.service.id, instance.service.id)
    if (order < 0) low = middle + 1
    else high = middle
  }
  return low
}

function withIndexes(instance: CheckServiceNode, change: Change): CheckServiceNode {
  const indexes = { createIndex: change.createIndex, modifyIndex: change.modifyIndex }
  return {
    node: { ...instance.node, ...indexes },
    service: { ...instance.service, ...indexes },
    checks: instance.checks.map(check => ({ ...check, ...indexes })),
  }
}

function inner<V extends Map<string, unknown>>(map: Map<string, V>, key: string): V {
  let value = map.get(key)
  if (!value) {
    value = new Map() as V
    map.set(key, value)
  }
  return value
}
