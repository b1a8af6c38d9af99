/**
 * One admin partition's read access to the in-memory tables of another. Each result has topics (change notifications) that the reading
 * partition can wait on. A partition that does not exist looks like one that exports nothing.
 * Only `exports` checks who may know of a service. Call it first, and show nothing of a service for which it returns false.
 */
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import { isExportedToPartition } from '../../../../mesh/routing/exported.ts'
import type { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import type { Tables } from './tables.ts'
import { foreignTopic, type Reading } from './topics.ts'

export class ForeignTables {
  readonly partition: string
  readonly #reader: Tables
  readonly #tables: () => Tables

  constructor(partition: string, reader: Tables, tables: () => Tables) {
    this.partition = partition
    this.#reader = reader
    this.#tables = tables
  }

  /** Whether this partition exports the service to the reader's partition. */
  exports(service: string): Reading<boolean> {
    const entry = this.configEntry('exported-services', this.partition)
    return { ...entry, value: isExportedToPartition(entry.value, service, this.#reader.partitionName) }
  }

  services(): Reading<Map<string, string[]>> {
    return this.#read(this.#tables().services())
  }

  instances(service: string): Reading<CheckServiceNode[]> {
    return this.#read(this.#tables().instances(service))
  }

  connectInstances(service: string): Reading<CheckServiceNode[]> {
    return this.#read(this.#tables().connectInstances(service))
  }

  gateways(): Reading<CheckServiceNode[]> {
    return this.#read(this.#tables().gateways())
  }

  configEntry<K extends ConfigEntryKind>(kind: K, name: string): Reading<EntryOf<K> | undefined> {
    return this.#read(this.#tables().configEntry(kind, name))
  }

  configEntries<K extends ConfigEntryKind>(kind: K): Reading<EntryOf<K>[]>
  configEntries(kind?: ConfigEntryKind): Reading<ConfigEntry[]>
  configEntries(kind?: ConfigEntryKind): Reading<ConfigEntry[]> {
    return this.#read(this.#tables().configEntries(kind))
  }

  protocol(service: string): Reading<string> {
    return this.#read(this.#tables().protocol(service))
  }

  indexOf(topics: readonly string[]): number {
    return this.#reader.indexOf(topics)
  }

  /** Runs any other read on the partition's tables, for decisions that the cluster makes for all partitions. */
  read<T>(read: (tables: Tables) => Reading<T>): Reading<T> {
    return this.#read(read(this.#tables()))
  }

  #read<T>(reading: Reading<T>): Reading<T> {
    const topics = reading.topics.map(topic => foreignTopic(this.partition, topic))
    return { value: reading.value, index: this.#reader.indexOf(topics), topics }
  }
}
