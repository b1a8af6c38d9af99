/**
 * Creates, changes and deletes admin partitions. A deletion is marked first, and the leading server then removes all records of the
 * partition in one transaction.
 */
import { randomUUID } from 'node:crypto'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { originKey } from '../../../mesh/authorization/effective-access.ts'
import { defaultPartition, partitionNameProblem } from '../../../mesh/names/partition-name.ts'
import type { Partition } from '../../../mesh/names/partition.ts'
import { batches } from '../store/batches.ts'
import { deletionOf, existenceKey, keyInPartition, storedKey } from '../store/partition-store.ts'
import { baseFloor, floorPrefix, floorValue, type Op, type Store } from '../store/store.ts'
import { commit, isSameRecord, putRecord, unchanged, type Proposal } from './commit.ts'
import { type Departure, outlivingPrefixes, partitionIdentity, revocationsNaming } from './departures.ts'
import { keys } from './keys.ts'
import { keyIn } from './revocation-migration.ts'
import type { Reading, Tables } from './tables/tables.ts'

export interface PartitionRecordsOptions {
  store: Store
  /** In-memory tables of the default partition. */
  tables: Tables
  /** Records that every new partition starts with, keyed without the partition's prefix. They do not count as its contents. */
  firstRecords: readonly Op[]
  clock: Clock
}

/** Key prefixes of the records that count as a partition's contents, by their name in messages. */
const kinds = {
  nodes: 'node/',
  'service instances': 'service/',
  keys: 'kv/',
  sessions: 'session/',
  'config entries': 'config/',
  'prepared queries': 'query/',
  peerings: 'peering/',
  tokens: 'acl/token/',
  policies: 'acl/policy/',
  roles: 'acl/role/',
  'auth methods': 'acl/auth-method/',
  'client agents': 'member/',
  'join tokens': 'join-token/',
} as const

const maxDescriptionLength = 1024
const builtin: Partition = { name: defaultPartition, description: 'Builtin Default Partition', createIndex: 1, modifyIndex: 1 }

export class PartitionRecords {
  readonly #options: PartitionRecordsOptions

  constructor(options: PartitionRecordsOptions) {
    this.#options = options
  }

  /** Lists all partitions, the default partition first. */
  list(): Reading<Partition[]> {
    const reading = this.#options.tables.partitions()
    return { ...reading, value: [builtin, ...reading.value] }
  }

  read(name: string): Reading<Partition | undefined> {
    const reading = this.#options.tables.partitionRecord(name)
    return name === defaultPartition ? { ...reading, value: builtin, index: 1 } : reading
  }

  async create(name: string, description: string): Promise<Partition> {
    const { store, tables, firstRecords } = this.#options
    const problem = partitionNameProblem(name)
    if (problem !== undefined) throw new MeshError('bad-request', problem)
    checkDescription(description)
    await commit(store, tables, (): Proposal<void> => {
      const current = this.read(name).value
      if (current?.deletedAt) throw beingDeleted(name)
      if (current) throw new MeshError('conflict', `the partition ${name} already exists; to change it: isthmus partition update`)
      if (tables.partition(name)) throw new MeshError('conflict', `an interrupted restore has left records of ${name}; repeat it first`)
      // Raising the base floor (the minimum of all indexes) keeps this partition's indexes above those of a deleted one with the same name.
      const own = [
        ...firstRecords,
        putRecord(existenceKey, { id: randomUUID() }),
        { op: 'put', key: `${floorPrefix}${baseFloor}`, value: floorValue } as const,
      ]
      const ops = own.map(op => ('key' in op ? { ...op, key: storedKey(name, op.key) } : op))
      const key = keys.partition(name)
      return { result: undefined, ops: [putRecord(key, { name, description }), ...ops], compare: [unchanged(key, undefined)] }
    })
    return this.#existing(name)
  }

  async update(name: string, description: string): Promise<Partition> {
    checkDescription(description)
    await commit(this.#options.store, this.#options.tables, (): Proposal<void> => {
      const current = this.#changeable(name)
      if (current.deletedAt) throw beingDeleted(name)
      const [key, next] = [keys.partition(name), { name, description }]
      return { result: undefined, ops: isSameRecord(current, next) ? [] : [putRecord(key, next)], compare: [unchanged(key, current)] }
    })
    return this.#existing(name)
  }

  /** Counts the partition's records by kind. Kinds without records are left out. */
  async contents(name: string): Promise<Record<string, number>> {
    return (await this.#count(name)).counts
  }

  /** Marks a partition for deletion. Refuses a partition that is not empty, unless `force` is set. */
  async delete(name: string, force: boolean): Promise<void> {
    const { store, tables, clock } = this.#options
    for (;;) {
      const current = this.#changeable(name)
      if (current.deletedAt) return
      const { counts, revision: notAfter } = force ? { counts: {}, revision: 0 } : await this.#count(name)
      const found = Object.entries(counts).map(([kind, count]) => `${kind}: ${count}`)
      if (found.length > 0) {
        const text = `the partition ${name} is not empty (${found.join(', ')}); to delete it with all of this, add --force (?force in the API)`
        throw new MeshError('conflict', text)
      }
      const key = keys.partition(name)
      const stillEmpty = force ? [] : [{ from: storedKey(name, ''), to: storedKey(name, '\u{10ffff}'), notAfter }]
      const marked = putRecord(key, { ...current, deletedAt: new Date(clock.nowMs()).toISOString() })
      await tables.reached((await store.txn({ compare: [unchanged(key, current), ...stillEmpty], ops: [marked] })).revision)
      if (!this.read(name).value) return
    }
  }

  /** Removes a partition that is marked for deletion. Pass the leader's `store`. */
  async remove(name: string, store: Store): Promise<void> {
    if (this.read(name).value?.deletedAt) for (const ops of batches(await this.#outlivingRecords(name))) await store.txn({ ops })
    await commit(store, this.#options.tables, (): Proposal<void> => {
      const current = this.read(name).value
      const key = keys.partition(name)
      if (!current?.deletedAt) return { result: undefined }
      return { result: undefined, ops: [{ op: 'delete', key }, ...deletionOf(name)], compare: [unchanged(key, current)] }
    })
  }

  /** Returns the writes that preserve the revocations in the partition, and those of its callers in other partitions. */
  async #outlivingRecords(name: string): Promise<Op[]> {
    const { store, tables } = this.#options
    const [holder, origin] = [partitionIdentity(name, await store.get(storedKey(name, existenceKey))), originKey({ partition: name })]
    const own = await Promise.all(outlivingPrefixes.map(async prefix => (await store.list(storedKey(name, prefix))).entries))
    const ofCallers = this.list().value.flatMap(other => {
      const all = (other.name === defaultPartition ? tables : tables.partition(other.name))?.revocations().value
      const revocations = all && !other.deletedAt ? revocationsNaming(origin, all) : []
      const departure: Departure = { holder, revision: store.revision, revocations }
      return revocations.length > 0 ? putRecord(keyIn(other.name, keys.departure(origin, holder)), departure) : []
    })
    return [
      ...own.flat().map(({ key, value }): Op => ({ op: 'put', key: keys.ofRemovedPartition(holder, keyInPartition(key)), value })),
      ...ofCallers,
    ]
  }

  async #count(name: string): Promise<{ counts: Record<string, number>; revision: number }> {
    const { store, firstRecords } = this.#options
    const prefix = name === defaultPartition ? '' : storedKey(name, '')
    const first = new Set(firstRecords.flatMap(op => ('key' in op ? `${prefix}${op.key}` : [])))
    const { revision } = store
    const counts: Record<string, number> = {}
    for (const [kind, start] of Object.entries(kinds)) {
      const count = (await store.list(`${prefix}${start}`)).entries.filter(({ key }) => !first.has(key)).length
      if (count > 0) counts[kind] = count
    }
    return { counts, revision }
  }

  #existing(name: string): Partition {
    const found = this.read(name).value
    if (!found) throw new MeshError('not-found', missingPartition(name))
    return found
  }

  #changeable(name: string): Partition {
    if (name === defaultPartition) throw new MeshError('bad-request', 'the partition default is built in; it cannot be changed or deleted')
    return this.#existing(name)
  }
}

export function missingPartition(name: string): string {
  return `Partition does not exist: ${JSON.stringify(name.slice(0, 80))}; "isthmus partition list" shows those that do`
}

export function beingDeleted(name: string): MeshError {
  return new MeshError('conflict', `the partition ${name} is being deleted; it is gone in a few seconds`)
}

function checkDescription({ length }: string): void {
  if (length > maxDescriptionLength)
    throw new MeshError('bad-request', `the description has ${length} characters; shorten it to ${maxDescriptionLength}`)
}
