/**
 * Writes and deletes whole config entries. An entry is validated by itself and together with the others, and is then stored as it was
 * written. Writing an identical entry changes nothing.
 */
import type { Revocations } from '../../../../mesh/revocation/revocations.ts'
import { MeshError } from '../../../../lib/errors.ts'
import { nextSlice } from '../../../../lib/time/slices.ts'
import type { Change } from '../../../../mesh/access/entry-changes.ts'
import { ownPortMark } from '../../../../mesh/acl/defaults-permissions.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { revocationsForRemoval } from '../../../../mesh/access/group-removal.ts'
import type { Revocation } from '../../../../mesh/revocation/revocation.ts'
import { staysClosedNotes } from '../../../../mesh/access/revocation-text.ts'
import { WrittenAccess } from '../../../../mesh/access/written-access.ts'
import { keepClaims } from '../../../../mesh/sharing/claims.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import { entryKey, entryLabel, type EntryName } from '../../../../mesh/validation/entry-set.ts'
import { keepRestrictions } from '../../../../mesh/validation/restrictions.ts'
import { currentActor } from '../../../lib/actor.ts'
import type { Compare, CompareRange, Op } from '../../store/store.ts'
import { isSameRecord, type Proposal, unchanged } from '../commit.ts'
import { noEntryChanged, noHistoryWritten } from '../conditions.ts'
import { keys } from '../keys.ts'
import { beginsChain } from './chains.ts'
import { changedTables, type EntryTables, snapshotOf, storedEntriesOf, writeOf } from './changed-tables.ts'
import { EntryChecks, forEntry } from './entry-checks.ts'
import { type EntryStore, pauseFor } from './entry-store.ts'
import { afterDeletion, withHostSettings } from './host-settings.ts'
import type { ItemWriter } from './item-writer.ts'
import { outdatedCopies, refuseOpeningCopies, versionOf } from './outdated-copies.ts'
import { checkedEntry, putEntry, withStoredMarks, withZeroValues } from './stored-form.ts'
import { fitsTransaction, packed, planSteps, type StoredChange } from './write-steps.ts'

export interface EntryWrite {
  entry: ConfigEntry
  /** The revision that the stored entry must have; 0 means that the entry must not exist. */
  cas?: number | undefined
  /** If true, stored restrictions that the entry omits are removed instead of kept. */
  isComplete?: boolean
  exposesOwnPortOnly?: boolean
}

export interface EntryDeletion extends EntryName {
  cas?: number | undefined
}

export interface WriteOutcome {
  changes: StoredChange[]
  /** The number of transactions that the changes take. */
  steps: number
  /** The revocations that the write adds, because members leave a sameness group. */
  revoked: Revocation[]
}

/** The changes that a write of several entries would make to the present tables. */
interface Plan {
  changes: StoredChange[]
  /** The changes of other entries that Kubernetes adds. They only close access. */
  added: StoredChange[]
  /** The revocations that must be stored first. */
  revoked: Revocation[]
  conditions: Compare[]
  ranges: CompareRange[]
  /** The stored entries and their revision, if the changes exceed one transaction. */
  snapshot?: { stored: EntryTables; revision: number }
}

/** A plan, with the changes that were stored for it. */
interface Attempt {
  plan: Plan | undefined
  written?: StoredChange[]
  isComplete?: boolean
}

/** How often a write in steps starts again because another writer has changed an entry. */
const maxInterruptions = 10

export class EntryWriter {
  readonly #store: EntryStore
  readonly #items: ItemWriter

  constructor(store: EntryStore, items: ItemWriter) {
    this.#store = store
    this.#items = items
  }

  async writeAll(given: readonly EntryWrite[], deletions: readonly EntryDeletion[], isDryRun: boolean): Promise<WriteOutcome | undefined> {
    const pause = pauseFor(given.map(each => each.entry))
    await pause()
    const writes = this.#checkedWrites(given, given.length + deletions.length > 1)
    const storedOf = (entry: ConfigEntry) => this.#store.stored(entry.kind, configEntryName(entry))
    const completed = writes.map(({ entry, isComplete }) => keepRestrictions(isComplete ? undefined : storedOf(entry), entry))
    await this.#store.hooks.reviewAccess?.(completed, deletions)
    await pause()
    const revocations = this.#store.tables.revocations().value
    const outcome = await this.#write(writes, deletions, isDryRun)
    await pause()
    if (outcome)
      this.#noteRevokedGrants([...writes.map(each => writeOf(each.entry)), ...deletions], isDryRun ? outcome.changes : [], revocations)
    return outcome
  }

  async #write(writes: readonly EntryWrite[], deletions: readonly EntryDeletion[], isDryRun: boolean): Promise<WriteOutcome | undefined> {
    const [only, other] = [...writes.map(each => each.entry), ...deletions]
    const lock = only && !other ? only.kind : 'exported-services'
    const reviewed = new Set<string>()
    const unreviewed = (plan: Plan) => outdatedCopies(writes, plan.changes).filter(each => !reviewed.has(versionOf(each)))
    const outcome: WriteOutcome = { changes: [], steps: 0, revoked: [] }
    for (let interruptions = 0; interruptions < maxInterruptions;) {
      const { result } = await this.#store.commit<Attempt>(lock, () => {
        const plan = this.#plan(writes, deletions)
        return !plan || isDryRun || plan.revoked.length + unreviewed(plan).length > 0 ? { result: { plan } } : this.#propose(plan)
      })
      const { plan, written, isComplete } = result
      if (!plan) return undefined
      const { changes, added, revoked, snapshot } = plan
      const outdated = unreviewed(plan)
      if (written) {
        addStep(outcome, written)
        if (isComplete) return outcome
      } else if (outdated.length > 0) {
        await refuseOpeningCopies(outdated, changes, this.#store)
        // The review holds only for these versions. After a further change, it is repeated.
        for (const each of outdated) reviewed.add(versionOf(each))
      } else if (isDryRun) {
        const all = [...added, ...changes]
        return { changes: all, revoked, steps: snapshot ? (await this.#stepsOf(plan, snapshot.stored)).length : Math.min(all.length, 1) }
      } else if (revoked.length > 0) {
        await this.#items.revoke(() => ({ entries: [], revokes: revoked }))
        outcome.revoked.push(...revoked)
      } else if (await this.#writeSteps(await this.#stepsOf(plan, snapshot!.stored), snapshot!.revision, outcome)) return outcome
      else interruptions += 1
    }
    throw new MeshError('conflict', 'other writers keep changing config entries between the steps of this change; repeat it')
  }

  /** Gives the actor a note for each revoked call that the written entries allow, also if they were stored already. */
  #noteRevokedGrants(written: readonly EntryName[], unstored: readonly Change[], revocations: Revocations): void {
    const { tables, datacenter } = this.#store
    const notes = currentActor()?.keptClosed
    if (!notes || revocations.all.length === 0) return
    const access = new WrittenAccess(storedEntriesOf(changedTables(tables, unstored), datacenter))
    notes.push(...staysClosedNotes(access.revokedGrants(revocations, written), revocations, tables.partitionName))
  }

  /** Returns the changes that these writes ask for, without validating them against other entries. */
  changesOf(writes: readonly EntryWrite[]): StoredChange[] {
    return this.#checkedWrites(writes, true).flatMap(each => this.#changeOf(each) ?? [])
  }

  #checkedWrites(writes: readonly EntryWrite[], namesEntries: boolean): EntryWrite[] {
    const { partitionName } = this.#store.tables
    const seen = new Set<string>()
    return writes.map(({ entry: given, cas, isComplete = false, exposesOwnPortOnly }) => {
      const entry = namesEntries ? forEntry(writeOf(given), () => checkedEntry(given, partitionName)) : checkedEntry(given, partitionName)
      const name = writeOf(entry)
      if (seen.has(entryKey(name))) throw new MeshError('bad-request', `${entryLabel(name)} is given twice; remove one of them`)
      seen.add(entryKey(name))
      return { cas, isComplete, entry: { ...entry, ...(exposesOwnPortOnly && ownPortMark) } }
    })
  }

  /** Returns undefined if the write changes nothing. */
  #changeOf({ entry: given, isComplete }: EntryWrite): StoredChange | undefined {
    const { tables } = this.#store
    const before = this.#store.stored(given.kind, configEntryName(given))
    const kept = keepClaims(before, withStoredMarks(before, keepRestrictions(isComplete ? undefined : before, given)))
    const next = withHostSettings(kept, tables)
    if (before && isSameRecord(withZeroValues(before), withZeroValues(next))) return undefined
    // Reviews need the age that the entry will have, because the oldest of equally matching routes wins.
    return { ...writeOf({ ...next, createIndex: before?.createIndex ?? tables.revision + 1 }), before }
  }

  /** Returns undefined if the deletion changes nothing. */
  #deletionOf({ kind, name }: EntryName): StoredChange | undefined {
    const before = this.#store.stored(kind, name)
    const entry = afterDeletion(kind, this.#store.tables)
    return before && !(entry && isSameRecord(before, entry)) ? { kind, name, before, entry } : undefined
  }

  /** Throws if the changes are invalid. Returns undefined if a `cas` differs, except for an entry that already is as requested. */
  #plan(writes: readonly EntryWrite[], deletions: readonly EntryDeletion[]): Plan | undefined {
    const { tables, datacenter, hooks } = this.#store
    const given = [
      ...writes.map(each => ({ cas: each.cas, change: this.#changeOf(each) })),
      ...deletions.map(each => ({ cas: each.cas, change: this.#deletionOf(each) })),
    ]
    if (given.some(({ cas, change }) => change && cas !== undefined && cas !== (change.before?.modifyIndex ?? 0))) return undefined
    const changes = given.flatMap(each => each.change ?? [])
    const checks = new EntryChecks(tables, changes, datacenter)
    for (const change of changes) {
      const check = () => {
        if (change.before) hooks.beforeChange?.(change.before, change.entry, [])
        checks.demandValid(change)
      }
      if (given.length > 1) forEntry(change, check)
      else check()
    }
    const added = this.#changesForGroups(changes)
    const older = this.#store.olderServers()
    older?.demandEnforced([...added, ...changes])
    const revocations = older?.revocations ?? tables.revocations().value
    const revoked = changes.flatMap(({ entry }) =>
      entry?.kind === 'sameness-group' ? revocationsForRemoval(storedEntriesOf(tables, datacenter), entry, revocations) : [],
    )
    const snapshot = !fitsTransaction(changes) && { stored: snapshotOf(tables), revision: tables.revision }
    return { changes, added, revoked, conditions: checks.conditions, ranges: older?.ranges ?? [], ...(snapshot && { snapshot }) }
  }

  /** Throws if two of the changes would concern one entry, because each was computed without the other. */
  #changesForGroups(requested: readonly Change[]): StoredChange[] {
    const seen = new Set(requested.map(entryKey))
    return requested.flatMap(({ entry }) => {
      if (entry?.kind !== 'sameness-group') return []
      const changes = effectiveChanges(this.#store.hooks.changesForGroup?.(entry) ?? [], this.#store)
      const twice = changes.find(each => seen.has(entryKey(each)))
      if (twice)
        throw new MeshError('conflict', `sameness-group/${entry.name} also changes ${entryLabel(twice)}; first write that group by itself`)
      for (const each of changes) seen.add(entryKey(each))
      return changes
    })
  }

  /** Proposes the whole plan if it fits into one transaction, and otherwise the next part of what must precede its changes. */
  #propose(plan: Plan): Proposal<Attempt> {
    const { changes, added, conditions } = plan
    const storing = (written: StoredChange[], isComplete: boolean): Proposal<Attempt> => {
      const { ranges, ...transaction } = this.#transactionOf(written, conditions)
      return { result: { plan, written, isComplete }, ...transaction, ranges: [...ranges, ...plan.ranges] }
    }
    if (fitsTransaction([...added, ...changes])) return storing([...added, ...changes], true)
    return added.length > 0 ? storing(packed(added.map(each => [each]))[0]!, false) : { result: { plan } }
  }

  #stepsOf({ changes, added }: Plan, snapshot: EntryTables): Promise<StoredChange[][]> {
    const { datacenter, hooks } = this.#store
    return planSteps(changes, { stored: changedTables(snapshot, added), datacenter, opensAccess: hooks.opensAccess })
  }

  /** Adds the written steps to `outcome`. Returns false if another writer has changed an entry or a revocation after `revision`. */
  async #writeSteps(steps: readonly StoredChange[][], revision: number, outcome: WriteOutcome): Promise<boolean> {
    const { tables } = this.#store
    for (const step of steps) {
      const propose = (): Proposal<boolean> => {
        if (Math.max(tables.configEntries().index, tables.histories.index) > revision) return { result: false }
        const { ranges, ...transaction } = this.#transactionOf(step)
        return { result: true, ...transaction, ranges: [...ranges, noHistoryWritten(revision)] }
      }
      const committed = await this.#store.commit('exported-services', propose)
      if (!committed.result) return false
      addStep(outcome, step)
      revision = committed.revision
      await nextSlice()
    }
    return true
  }

  /** The `conditions` suffice only for one entry. A transaction of several fails if any config entry changes meanwhile. */
  #transactionOf(changes: readonly StoredChange[], conditions?: Compare[]): Required<Omit<Proposal<never>, 'result'>> {
    const ops = changes.map(({ kind, name, before, entry }): Op => {
      const key = keys.configEntry(kind, name)
      return entry ? putEntry(key, before, entry) : { op: 'delete', key }
    })
    // A name with a chain is dialled like a service, so it gets a virtual address.
    const chains = new Map(changes.filter(each => each.entry && beginsChain(each.kind)).map(({ name }) => [nameKey(name), name]))
    const claims = [...chains.values()].map(name => this.#store.virtualIps.claim('', name))
    ops.push(...claims.flatMap(each => each.ops))
    const compare = claims.flatMap(each => each.compare)
    const [only, other] = changes
    // A change of a group depends on entries that do not name it yet, which another server may write at the same time.
    if (!conditions || !only || other || only.kind === 'sameness-group')
      return { ops, compare, ranges: noEntryChanged(this.#store.tables.revision) }
    return { ops, compare: [unchanged(keys.configEntry(only.kind, only.name), only.before), ...conditions, ...compare], ranges: [] }
  }
}

/** Returns the changes that differ from the stored entries. */
function effectiveChanges(changes: readonly Change[], store: EntryStore): StoredChange[] {
  return changes.flatMap(({ kind, name, entry }) => {
    const before = store.stored(kind, name)
    return (entry ? isSameRecord(before, entry) : !before) ? [] : { kind, name, before, entry }
  })
}

function addStep(outcome: WriteOutcome, written: readonly StoredChange[]): void {
  outcome.changes.push(...written)
  if (written.length > 0) outcome.steps += 1
}
