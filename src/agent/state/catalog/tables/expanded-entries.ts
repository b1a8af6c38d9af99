/**
 * Reads config entries as they are enforced: with their sameness groups expanded, and the revocations applied. A reading also has the topics
 * of the records that this depends on.
 */
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import type { ServiceIntentions } from '../../../../mesh/config/intention-entry.ts'
import { enforcedEntries } from '../../../../mesh/authorization/enforced-entries.ts'
import { isSameWithheld, type Withheld, withheldExports } from '../../../../mesh/authorization/withheld-exports.ts'
import { chainKinds } from '../../../../mesh/routing/routed-names.ts'
import { expanded, groupsNamedBy } from '../../../../mesh/sharing/group-expansion.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import { peerTopic, revocationTopic, withheldTopic } from './peer-topics.ts'
import { ReadSet, readTogether } from './read-set.ts'
import type { RecordTable } from './record-table.ts'
import type { RevocationTable } from './revocation-table.ts'
import type { Reading, Topics } from './topics.ts'

const isExpandable = (kind: ConfigEntryKind | undefined) => !kind || kind === 'exported-services' || kind === 'service-intentions'
const decidingKinds = ['exported-services', 'service-intentions', 'sameness-group', ...chainKinds] as const

export class ExpandedEntries {
  readonly #written: RecordTable<ConfigEntry>
  readonly #revocations: RevocationTable
  readonly #topics: Topics
  readonly #partition: string
  /** The last form of each list, with the lists that it depends on. Readers index a list by its identity. */
  readonly #lists = new WeakMap<ConfigEntry[], { inputs: unknown[]; entries: ConfigEntry[] }>()
  readonly #intentions = new WeakMap<ConfigEntry[], ServiceIntentions[]>()
  #withheld: { inputs: unknown[]; exports: Withheld } = { inputs: [], exports: new Set() }

  constructor(written: RecordTable<ConfigEntry>, revocations: RevocationTable, topics: Topics, partition: string) {
    this.#written = written
    this.#revocations = revocations
    this.#topics = topics
    this.#partition = partition
  }

  get(kind: ConfigEntryKind, name: string): Reading<ConfigEntry | undefined> {
    if (!isExpandable(kind)) return this.#written.get(kind, name)
    return readTogether(reads => {
      reads.read(this.#topics.read(undefined, kind === 'exported-services' ? withheldTopic : revocationTopic))
      return enforcedEntries(this.#unrevoked(reads), this.#revocations.current, this.#withheld.exports)(kind, name)
    })
  }

  list(kind: ConfigEntryKind | undefined): Reading<ConfigEntry[]> {
    const list = this.#written.list(kind)
    if (!isExpandable(kind)) return list
    const [groups, revocations] = [this.#written.list('sameness-group'), this.#revocations.current]
    if (groups.value.length + revocations.all.length === 0) return this.#topics.read(list.value, ...list.topics, revocationTopic)
    const others = revocations.all.length === 0 ? [groups] : decidingKinds.map(each => this.#written.list(each))
    const inputs = [revocations, ...others.map(each => each.value)]
    if (!isSame(this.#lists.get(list.value)?.inputs, inputs)) {
      const get = enforcedEntries(this.#unrevoked(), revocations, this.#withheld.exports)
      this.#lists.set(list.value, { inputs, entries: list.value.map(each => get(each.kind, configEntryName(each)) ?? each) })
    }
    return this.#topics.read(this.#lists.get(list.value)!.entries, ...[list, ...others].flatMap(each => each.topics), revocationTopic)
  }

  /** Unlike `list`, this includes the intentions that consist only of derived denials. */
  intentions(): Reading<ServiceIntentions[]> {
    const stored = this.list('service-intentions') as Reading<ServiceIntentions[]>
    const revocations = this.#revocations.current
    if (revocations.all.length === 0) return stored
    const withUnstored = (entries: ConfigEntry[]) => {
      const get = enforcedEntries(this.#unrevoked(), revocations)
      const unstored = revocations.services.filter(name => !this.#written.get('service-intentions', name).value)
      return [...(entries as ServiceIntentions[]), ...unstored.flatMap(name => get('service-intentions', name) ?? [])]
    }
    return { ...stored, value: this.#intentions.getOrInsertComputed(stored.value, withUnstored) }
  }

  /** Expands the sameness groups of any version of an entry, by the present groups. */
  expand<E extends ConfigEntry | undefined>(entry: E, reads = new ReadSet()): E {
    if (!entry || groupsNamedBy(entry).length === 0) return entry
    const get = <K extends ConfigEntryKind>(kind: K, name: string) => reads.read(this.#written.get(kind, name)) as EntryOf<K> | undefined
    return expanded(entry, { partition: this.#partition, get })
  }

  /**
   * Call it after each revision that has changed an entry or a revocation. Whether an export is withheld depends on many entries, so its
   * readers wait for a topic that changes only with the result.
   */
  updateWithheld(): void {
    const revocations = this.#revocations.current
    const former = this.#withheld
    const inputs = revocations.all.length === 0 ? [] : [revocations, ...decidingKinds.map(each => this.#written.list(each).value)]
    if (isSame(former.inputs, inputs)) return
    const exports = withheldExports(this.#unrevoked(), revocations)
    this.#withheld = { inputs, exports: isSameWithheld(exports, former.exports) ? former.exports : exports }
    for (const name of exports.symmetricDifference(former.exports)) {
      this.#topics.touch(withheldTopic)
      this.#topics.touch(peerTopic('exported-services', name.slice(name.lastIndexOf('@') + 1)))
    }
  }

  #unrevoked(reads = new ReadSet()) {
    return {
      partition: this.#partition,
      get: <K extends ConfigEntryKind>(kind: K, name: string) =>
        this.expand(reads.read(this.#written.get(kind, name)), reads) as EntryOf<K> | undefined,
      names: (kind: ConfigEntryKind) => this.#written.list(kind).value.map(configEntryName),
    }
  }
}

function isSame(known: readonly unknown[] | undefined, inputs: readonly unknown[]): boolean {
  return known?.length === inputs.length && known.every((each, at) => each === inputs[at])
}
