/** Writes the config entries of one partition: whole entries (entry-writer.ts), or their items (item-writer.ts). */
import { KeyedMutex } from '../../../../lib/keyed-mutex.ts'
import { covers } from '../../../../mesh/revocation/revocation.ts'
import type { ConfigEntry, ConfigEntryKind } from '../../../../mesh/config/config-entry.ts'
import { protocolOf } from '../../../../mesh/config/protocol.ts'
import { withStandIns } from '../../../../mesh/sharing/claims.ts'
import type { ItemKind } from '../../../../mesh/sharing/entry-items.ts'
import { isSuspended, type Suspension } from '../../../../mesh/sharing/suspension.ts'
import { configEntryName, normaliseConfigEntry } from '../../../../mesh/validation/config-entry-check.ts'
import { entryKey, type EntryName } from '../../../../mesh/validation/entry-set.ts'
import { keepRestrictions } from '../../../../mesh/validation/restrictions.ts'
import { isSameRecord, putRecord, retryConflicts, unchanged } from '../commit.ts'
import { keys } from '../keys.ts'
import type { Tables } from '../tables/tables.ts'
import { changedTables, writeOf } from './changed-tables.ts'
import { refuseUnenforced } from './enforced-entries.ts'
import { type EntryHooks, EntryStore, type EntryStoreOptions } from './entry-store.ts'
import { type EntryDeletion, type EntryWrite, EntryWriter, type WriteOutcome } from './entry-writer.ts'
import { withHostSettings } from './host-settings.ts'
import { ItemWriter } from './item-writer.ts'
import { checkedEntry, saysTcp, storedForm } from './stored-form.ts'
import type { StoredChange } from './write-steps.ts'

export class ConfigEntries implements EntryHooks {
  beforeChange: EntryHooks['beforeChange']
  reviewAccess: EntryHooks['reviewAccess']
  opensAccess: EntryHooks['opensAccess'] = () => Promise.resolve(true)
  changesForGroup: EntryHooks['changesForGroup']
  readonly items: ItemWriter
  readonly #entries: EntryWriter
  readonly #store: EntryStore
  readonly #tables: Tables
  readonly #edits = new KeyedMutex()

  constructor(options: EntryStoreOptions) {
    this.#tables = options.tables
    this.#store = new EntryStore(options, this)
    this.items = new ItemWriter(this.#store)
    this.#entries = new EntryWriter(this.#store, this.items)
  }

  /** Writes one entry like `writeAll`. Returns false if `cas` is not the stored revision. */
  async write(entry: ConfigEntry, cas?: number, options: Omit<EntryWrite, 'entry' | 'cas'> = {}): Promise<boolean> {
    return (await this.writeAll([{ entry, cas, ...options }])) !== undefined
  }

  /** Returns false if `cas` is not the stored revision. Deleting an entry that does not exist succeeds. The settings of `isthmus up` stay. */
  async delete(kind: ConfigEntryKind, name: string, cas?: number): Promise<boolean> {
    return (await this.writeAll([], [{ kind, name, cas }])) !== undefined
  }

  /**
   * Writes and deletes entries in one transaction, and validates them as the state that they leave. A larger change takes several steps
   * (write-steps.ts), and may fail between them. Returns undefined if a `cas` is not the stored revision. Throws if an entry without `cas`
   * is an outdated copy of the stored one and would open access.
   */
  writeAll(
    writes: readonly EntryWrite[],
    deletions: readonly EntryDeletion[] = [],
    { isDryRun }: { isDryRun?: boolean | undefined } = {},
  ): Promise<WriteOutcome | undefined> {
    return this.#entries.writeAll(writes, deletions, isDryRun === true)
  }

  /**
   * Runs `write`, which reads one entry and writes it with `cas`, until it returns a result. Edits of one entry run in turn, or all but one
   * of them would conflict in each round.
   */
  edit<T>(entry: EntryName, write: () => Promise<T | undefined>): Promise<T> {
    return this.#edits.run(entryKey(entry), () => retryConflicts(this.#tables, write))
  }

  /** Returns the changes that these writes ask for, without validating them against other entries. */
  changesOf(writes: readonly EntryWrite[]): StoredChange[] {
    return this.#entries.changesOf(writes)
  }

  /**
   * Ends a suspension, so that Kubernetes resources may export to the peer again. It also lifts the revocations of the suspended services,
   * except where another rule, such as a sameness group, would then admit the caller.
   */
  async resume(suspension: Suspension): Promise<void> {
    await this.items.changeClaimed(view =>
      (['exported-services', 'service-intentions'] as const).flatMap(kind =>
        this.#tables.configEntries<ItemKind>(kind).value.flatMap(({ name }) => {
          const stored = this.#store.stored<ItemKind>(kind, name)!
          return withStandIns(stored, suspension) === stored ? [] : { kind, name, entry: withStandIns(view.entry(kind, name)!, suspension) }
        }),
      ),
    )
    await this.items.changeShares(({ revocations }) => {
      const { overriding = [], plain = [] } = Object.groupBy(revocations.ofPeer('share', suspension.peer), each =>
        each.isOverriding ? 'overriding' : 'plain',
      )
      const lifts = plain.filter(each => isSuspended(suspension, each.service) && !overriding.some(other => covers(each, other)))
      return { entries: [], lifts }
    })
    await this.#store.commit('exported-services', () => ({
      result: undefined,
      ops: [{ op: 'delete', key: keys.suspension(suspension.peer) }],
    }))
  }

  /** The form in which a complete `write` would store the entry. Throws if it is invalid by itself. */
  validated<E extends ConfigEntry>(entry: E): E {
    const next = keepRestrictions(undefined, checkedEntry(entry, this.#tables.partitionName)) as E
    refuseUnenforced(next, this.#tables, changedTables(this.#tables, [writeOf(next)]))
    return next
  }

  /** How the stored entry of this kind and name compares with what a complete `write` would store. */
  compare(entry: ConfigEntry): 'missing' | 'same' | 'different' {
    const next = keepRestrictions(undefined, storedForm(normaliseConfigEntry(entry, this.#tables.partitionName)))
    const current = this.#store.stored(next.kind, configEntryName(next))
    if (current === undefined) return 'missing'
    // A stored entry may lack these marks, which change only how a rule is shown.
    const unmarked = (each: ConfigEntry) =>
      each.kind === 'http-route'
        ? { ...each, rules: each.rules?.map(({ lacksMatches: _matches, lacksServices: _services, ...rule }) => rule) }
        : each
    return isSameRecord(unmarked(current), unmarked(withHostSettings(next, this.#tables))) ? 'same' : 'different'
  }

  /**
   * Before format 3, service-defaults without a protocol used the protocol of proxy-defaults, also in chains. Writes that protocol into
   * such entries, so that their routers and splitters keep working. Returns the names of the changed entries.
   */
  async keepProtocols(): Promise<string[]> {
    const global = this.#tables.configEntry('proxy-defaults', 'global').value
    const changed: string[] = []
    for (const { name } of this.#tables.configEntries('service-defaults').value) {
      const key = keys.configEntry('service-defaults', name)
      const { result: isKept } = await this.#store.commit('service-defaults', () => {
        const current = this.#tables.configEntry('service-defaults', name).value
        if (!current || current.protocol || 'saysTcp' in current) return { result: false }
        const protocol = protocolOf(current, global)
        const next = protocol === 'tcp' ? { ...current, ...saysTcp } : { ...current, protocol }
        return { result: protocol !== 'tcp', ops: [putRecord(key, next)], compare: [unchanged(key, current)] }
      })
      if (isKept) changed.push(name)
    }
    return changed
  }
}
