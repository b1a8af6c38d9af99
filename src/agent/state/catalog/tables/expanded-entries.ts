/** Reads config entries with their sameness groups expanded. A reading also has the topics of the entries that the expansion depends on. */
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import { expanded, groupsNamedBy } from '../../../../mesh/sharing/group-expansion.ts'
import { listsPeers } from '../../../../mesh/config/changed-peers.ts'
import { ReadSet, readTogether } from './read-set.ts'
import type { RecordTable } from './record-table.ts'
import type { Reading } from './topics.ts'

export class ExpandedEntries {
  readonly #written: RecordTable<ConfigEntry>
  readonly #partition: string
  /** The last expansion of each list. Readers index a list by its identity. */
  readonly #lists = new WeakMap<ConfigEntry[], { groups: ConfigEntry[]; entries: ConfigEntry[] }>()

  constructor(written: RecordTable<ConfigEntry>, partition: string) {
    this.#written = written
    this.#partition = partition
  }

  get(kind: ConfigEntryKind, name: string): Reading<ConfigEntry | undefined> {
    const reading = this.#written.get(kind, name)
    if (!listsPeers(reading.value) || groupsNamedBy(reading.value).length === 0) return reading
    return readTogether(reads => this.expand(reads.read(reading), reads))
  }

  list(kind: ConfigEntryKind | undefined): Reading<ConfigEntry[]> {
    const [list, groups] = [this.#written.list(kind), this.#written.list('sameness-group')]
    if (groups.value.length === 0 || (kind && kind !== 'exported-services' && kind !== 'service-intentions')) return list
    if (this.#lists.get(list.value)?.groups !== groups.value)
      this.#lists.set(list.value, { groups: groups.value, entries: list.value.map(each => this.expand(each)) })
    return readTogether(reads => {
      reads.read(groups)
      return this.#lists.get(reads.read(list))!.entries
    })
  }

  /** Expands any version of an entry by the present groups. */
  expand<E extends ConfigEntry | undefined>(entry: E, reads = new ReadSet()): E {
    const get = <K extends ConfigEntryKind>(kind: K, name: string) => reads.read(this.#written.get(kind, name)) as EntryOf<K> | undefined
    return expanded(entry, { partition: this.#partition, get })
  }
}
