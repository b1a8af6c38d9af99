/**
 * Writes config entries. An entry is validated by itself and together with the others before it is stored. Writing an identical entry
 * changes nothing. Every change passes the rule for revocations (revocation-rule.ts).
 */
import { MeshError } from '../../../../lib/errors.ts'
import { KeyedMutex } from '../../../../lib/keyed-mutex.ts'
import { advised, isthmus, plainText } from '../../../../lib/text/advice.ts'
import { nextSlice } from '../../../../lib/time/slices.ts'
import { ownPortMark } from '../../../../mesh/acl/defaults-permissions.ts'
import type { ImportedServices } from '../../../../mesh/config/imported-services.ts'
import { keepClaims, withStandIns } from '../../../../mesh/sharing/claims.ts'
import { itemKey, itemsOf, type ItemEntry, type ItemKind } from '../../../../mesh/sharing/entry-items.ts'
import { isSuspended, type Suspension } from '../../../../mesh/sharing/suspension.ts'
import { listsPeers, withChangedPeers } from '../../../../mesh/config/changed-peers.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import { type ServiceIntentions, IntentionSource } from '../../../../mesh/config/intention-entry.ts'
import { keepRestrictions } from '../../../../mesh/validation/restrictions.ts'
import type { ShareEntries, ShareEntry } from '../../../../mesh/sharing/shares.ts'
import { protocolOf } from '../../../../mesh/config/protocol.ts'
import { checkConfigEntry, configEntryName, normaliseConfigEntry } from '../../../../mesh/validation/config-entry-check.ts'
import { isSameName, nameKey } from '../../../../mesh/names/service-name.ts'
import { storeLimits, type Compare, type Op, type Store } from '../../store/store.ts'
import type { Alongside } from '../pending-changes.ts'
import { beginsChain, concernsChains } from './chains.ts'
import { changedTables, entrySetOf, type EntryTables, snapshotOf, writeOf } from './changed-tables.ts'
import { EntryChecks, forEntry } from './entry-checks.ts'
import { fitsTransaction, type OpensAccess, packed, planSteps, type StoredChange } from './write-steps.ts'
import { noEntryChanged, noHistoryWritten } from '../conditions.ts'
import { entryKey, entryLabel, type EntryName } from '../../../../mesh/validation/entry-set.ts'
import { changeView, type ChangeView, type EntryChange, withRoutes } from './change-view.ts'
import { commit, commitAt, isSameRecord, putNextVersion, putRecord, unchanged, type Proposal } from '../commit.ts'
import { keys } from '../keys.ts'
import type { Tables } from '../tables/tables.ts'
import { captureMark, hasCaptureSettings } from '../../../../mesh/plan/transparent.ts'
import { VirtualIps } from '../virtual-ips.ts'
import { currentActor, refineActor } from '../../../lib/actor.ts'
import { historyWrites } from '../history-writes.ts'
import { afterDeletion, withHostSettings } from './host-settings.ts'
import { historyEvents } from './history-events.ts'
import { refuseUnenforced } from './enforced-entries.ts'
import { sourcesFrom } from '../../../../mesh/authorization/effective-access.ts'
import { withStoredTerms } from '../../../../mesh/sharing/share-state.ts'
import { revocationsForRemoval } from '../../../../mesh/access/group-removal.ts'
import { asWritten } from '../../../../mesh/sharing/group-expansion.ts'
import { closedCallText, keptClosedNotes } from '../../../../mesh/access/keep-closed.ts'
import { type Change, markEvent, type PeerCall } from '../../../../mesh/access/revocations.ts'
import { type Intent, ruleOn, type Ruling, storedRevocations } from './revocation-rule.ts'
import type { SamenessGroup } from '../../../../mesh/config/sameness-group.ts'

/**
 * Marks a stored service-defaults entry whose missing protocol means tcp. Before format 3, it meant the protocol of
 * proxy-defaults (see `keepProtocols`). No API shows the mark.
 */
const saysTcp = { saysTcp: true }

/** Maximum size of the entries in one change of shares. The rest of the transaction is for its conditions and audit records. */
const maxChangeBytes = storeLimits.maxTxnBytes - 64 * 1024

/** The most entries and rows of exports that one turn of the event loop validates, stores and reports. */
const maxUnpausedItems = 100

export interface ShareChange {
  before?: ShareEntry
  after: ShareEntry
}

export interface EntryWrite {
  entry: ConfigEntry
  /** The revision that the stored entry must have; 0 means that the entry must not exist. */
  cas?: number | undefined
  /** If true, stored restrictions that the entry omits are removed instead of kept. */
  isComplete?: boolean
  exposesOwnPortOnly?: boolean
}

interface WriteOptions {
  isDryRun?: boolean
  /** If true, the calls that the change closes are revoked. */
  revokes?: boolean | undefined
}

export interface EntryDeletion extends EntryName {
  cas?: number | undefined
}

export interface WriteOutcome {
  changes: StoredChange[]
  /** The number of transactions that the changes take. */
  steps: number
}

/** The changes that a write of several entries would make to the present tables. */
interface Plan {
  /** The changes as their writer gave them. */
  requested: StoredChange[]
  /** The requested changes, edited so that they open no revoked call. */
  changes: StoredChange[]
  /** The changes of other entries that the rule or Kubernetes adds. They only close access. */
  added: StoredChange[]
  /** The changes of intentions that must be stored first, because members leave a sameness group. */
  revocations: StoredChange[]
  ruling: Ruling
  conditions: Compare[]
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

export type ShareReview = ((changes: ShareChange[]) => void) | undefined

interface ChangeOptions {
  isDryRun?: boolean
  intent?: Intent | undefined
  /**
   * Lets a change beyond `maxChangeBytes` take several transactions, so that a revocation cannot fail by its size. A change that adds an
   * export is never split, because the export must not be stored without its intentions.
   */
  maySplit?: boolean
  /** Set for the Kubernetes controller, whose changes are no revocations. */
  leavesNoHistory?: boolean
  /** Returns further writes for the same transaction. It is called for each attempt. */
  alongside?: (() => Alongside) | undefined
}

type Compute<C> = (view: ChangeView) => { entries: C[]; suspensions: Suspension[] }

interface Written<C> {
  before: ItemEntry | undefined
  change: C
}

export class ConfigEntries {
  /**
   * Hook that runs before a stored entry is changed or deleted. The Kubernetes controller sets it, and throws if it would undo the change.
   * `overridden` lists the peers whose Kubernetes resources the change suspends.
   */
  beforeChange: ((current: ConfigEntry, next: ConfigEntry | undefined, overridden: readonly string[]) => void) | undefined
  /** Hook that runs before a write which may open access to partners. It throws if they would get more than is shared. */
  reviewAccess: ((written: readonly ConfigEntry[], deleted?: readonly EntryName[]) => Promise<void>) | undefined
  /** Hook that decides whether a change would open access. Until it is set, every change counts as one that does. */
  opensAccess: OpensAccess = () => Promise.resolve(true)
  /** Hook that returns the changes which must not be stored later than a sameness group. The Kubernetes controller sets it. */
  changesForGroup: ((next: SamenessGroup) => EntryChange[]) | undefined
  readonly #store: Store
  readonly #tables: Tables
  readonly #datacenter: string
  readonly #virtualIps: VirtualIps
  /** Writes that are validated against many other entries run one after another. */
  readonly #locks = new KeyedMutex()

  constructor(options: { store: Store; tables: Tables; datacenter: string }) {
    this.#store = options.store
    this.#tables = options.tables
    this.#datacenter = options.datacenter
    this.#virtualIps = new VirtualIps(options.tables)
  }

  /** Writes one entry like `writeAll`. Returns false if `cas` is not the stored revision. */
  async write(
    entry: ConfigEntry,
    cas?: number,
    { revokes, ...options }: Omit<EntryWrite, 'entry' | 'cas'> & Pick<WriteOptions, 'revokes'> = {},
  ): Promise<boolean> {
    return (await this.writeAll([{ entry, cas, ...options }], [], { revokes })) !== undefined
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
  async writeAll(
    given: readonly EntryWrite[],
    deletions: readonly EntryDeletion[] = [],
    { isDryRun, revokes }: WriteOptions = {},
  ): Promise<WriteOutcome | undefined> {
    const pause = pauseFor(given.map(each => each.entry))
    await pause()
    const writes = this.#checkedWrites(given, given.length + deletions.length > 1)
    const completed = writes.map(({ entry, isComplete }) => keepRestrictions(isComplete ? undefined : this.#storedOf(entry), entry))
    await this.reviewAccess?.(completed, deletions)
    await pause()
    const [only, other] = [...writes.map(each => each.entry), ...deletions]
    const lock = only && !other ? only.kind : 'exported-services'
    const reviewed = new Set<string>()
    const unreviewed = (plan: Plan) => outdatedCopies(writes, plan.requested).filter(each => !reviewed.has(versionOf(each)))
    const outcome: WriteOutcome = { changes: [], steps: 0 }
    for (let interruptions = 0; interruptions < maxInterruptions;) {
      const { plan, written, isComplete } = await this.#commit<Attempt>(lock, () => {
        const plan = this.#plan(writes, deletions, revokes ? 'revokes' : undefined)
        return !plan || isDryRun || plan.revocations.length + unreviewed(plan).length > 0 ? { result: { plan } } : this.#propose(plan)
      })
      if (!plan) return undefined
      await pause()
      this.#report(plan.ruling)
      const { requested, changes, added, revocations, snapshot } = plan
      const outdated = unreviewed(plan)
      if (written) {
        addStep(outcome, written)
        if (isComplete) return outcome
      } else if (outdated.length > 0) {
        await this.#refuseOpeningCopies(outdated, [...revocations, ...requested])
        // The review holds only for these versions. After a further change, it is repeated.
        for (const each of outdated) reviewed.add(versionOf(each))
      } else if (isDryRun) {
        const all = [...revocations, ...added, ...changes]
        return { changes: all, steps: snapshot ? (await this.#stepsOf(plan, snapshot.stored)).length : Math.min(all.length, 1) }
      } else if (revocations.length > 0) {
        // The revocations may need several transactions, and by themselves they only close access.
        await this.revokeShares(entries => this.#revocationsFor(writes, entries))
        outcome.changes.push(...revocations)
      } else if (await this.#writeSteps(await this.#stepsOf(plan, snapshot!.stored), snapshot!.revision, outcome)) return outcome
      else interruptions += 1
    }
    throw new MeshError('conflict', 'other writers keep changing config entries between the steps of this change; repeat it')
  }

  /** Returns the changes that these writes ask for, without validating them against other entries. */
  changesOf(writes: readonly EntryWrite[]): StoredChange[] {
    return this.#checkedWrites(writes, true).flatMap(each => this.#changeOf(each, this.#tables) ?? [])
  }

  #checkedWrites(writes: readonly EntryWrite[], namesEntries: boolean): EntryWrite[] {
    const seen = new Set<string>()
    return writes.map(({ entry: given, cas, isComplete = false, exposesOwnPortOnly }) => {
      const entry = namesEntries ? forEntry(writeOf(given), () => this.#checked(given)) : this.#checked(given)
      const name = writeOf(entry)
      if (seen.has(entryKey(name))) throw new MeshError('bad-request', `${entryLabel(name)} is given twice; remove one of them`)
      seen.add(entryKey(name))
      return { cas, isComplete, entry: { ...entry, ...(exposesOwnPortOnly && ownPortMark) } }
    })
  }

  /** Returns undefined if the write changes nothing. */
  #changeOf({ entry: given, isComplete }: EntryWrite, tables: EntryTables): StoredChange | undefined {
    const before = asWritten(tables.configEntry(given.kind, configEntryName(given)).value)
    const kept = keepClaims(before, withStoredMarks(before, keepRestrictions(isComplete ? undefined : before, given)))
    const next = withHostSettings(kept, this.#tables)
    if (before && isSameRecord(withZeroValues(before), withZeroValues(next))) return undefined
    // Reviews need the age that the entry will have, because the oldest of equally matching routes wins.
    return { ...writeOf({ ...next, createIndex: before?.createIndex ?? this.#tables.revision + 1 }), before }
  }

  /** Returns undefined if the deletion changes nothing. */
  #deletionOf({ kind, name }: EntryName, tables: EntryTables): StoredChange | undefined {
    const before = asWritten(tables.configEntry(kind, name).value)
    const entry = afterDeletion(kind, this.#tables)
    return before && !(entry && isSameRecord(before, entry)) ? { kind, name, before, entry } : undefined
  }

  /** Throws if the changes are invalid. Returns undefined if a `cas` differs, except for an entry that already is as requested. */
  #plan(writes: readonly EntryWrite[], deletions: readonly EntryDeletion[], intent: Intent | undefined): Plan | undefined {
    const revocations = this.#revocationsFor(writes, withRoutes(changeView(this.#tables), this.#tables, this.#datacenter)).map(entry => ({
      ...writeOf(entry),
      before: this.#storedOf(entry),
    }))
    const stored = changedTables(this.#tables, revocations)
    const given = [
      ...writes.map(each => ({ cas: each.cas, change: this.#changeOf(each, stored) })),
      ...deletions.map(each => ({ cas: each.cas, change: this.#deletionOf(each, stored) })),
    ]
    if (given.some(({ cas, change }) => change && cas !== undefined && cas !== (change.before?.modifyIndex ?? 0))) return undefined
    const requested = given.flatMap(each => each.change ?? [])
    const checks = new EntryChecks(stored, requested, this.#datacenter)
    for (const change of requested) {
      const check = () => {
        if (change.before) this.beforeChange?.(change.before, change.entry, [])
        checks.demandValid(change)
      }
      if (given.length > 1) forEntry(change, check)
      else check()
    }
    const ruling = ruleOn([...requested, ...this.#changesForGroups(requested)], intent, this.#tables, this.#datacenter)
    const changes = effectiveChanges(ruling.changes.slice(0, requested.length), stored)
    const added = effectiveChanges(ruling.changes.slice(requested.length), stored)
    const snapshot = !fitsTransaction(changes) && { stored: snapshotOf(this.#tables), revision: this.#tables.revision }
    const conditions = [...checks.conditions, ...ruling.compare]
    return { requested, changes, added, revocations, ruling, conditions, ...(snapshot && { snapshot }) }
  }

  /** Throws if two of the changes would concern one entry, because each was computed without the other. */
  #changesForGroups(requested: readonly Change[]): Change[] {
    const seen = new Set(requested.map(entryKey))
    return requested.flatMap(({ entry }) => {
      if (entry?.kind !== 'sameness-group') return []
      const changes = effectiveChanges(this.changesForGroup?.(entry) ?? [], this.#tables)
      const twice = changes.find(each => seen.has(entryKey(each)))
      if (twice)
        throw new MeshError('conflict', `sameness-group/${entry.name} also changes ${entryLabel(twice)}; first write that group by itself`)
      for (const each of changes) seen.add(entryKey(each))
      return changes
    })
  }

  /** Proposes the whole plan if it fits into one transaction, and otherwise the next part of what must precede its changes. */
  #propose(plan: Plan): Proposal<Attempt> {
    const { changes, added, ruling, conditions } = plan
    const history = historyWrites(ruling.events, this.#tables)
    const storing = (written: StoredChange[], isComplete: boolean): Proposal<Attempt> => {
      const { ops, compare, ranges } = this.#transactionOf(written, conditions)
      return {
        result: { plan, written, isComplete },
        ops: [...history.ops, ...ops],
        compare: [...compare, ...history.compare],
        ranges: [...ranges, ...ruling.ranges],
      }
    }
    if (!history.isComplete) return storing([], false)
    if (fitsTransaction([...added, ...changes])) return storing([...added, ...changes], true)
    return added.length > 0 ? storing(packed(added.map(each => [each]))[0]!, false) : { result: { plan } }
  }

  /** Gives the actor a note for each call that stays closed. A repeated attempt adds none twice. */
  #report({ calls }: Ruling): void {
    const notes = currentActor()?.keptClosed
    const known = new Set(notes?.map(plainText))
    notes?.push(...keptClosedNotes(calls, this.#tables.partitionName).filter(each => !known.has(plainText(each))))
  }

  /** Returns the intentions that must change before members leave the written sameness groups. */
  #revocationsFor(writes: readonly EntryWrite[], view: ShareEntries): ServiceIntentions[] {
    const groups = writes.flatMap(({ entry }) => (entry.kind === 'sameness-group' ? entry : []))
    const revocations = groups.map(group => revocationsForRemoval(view, group, this.#tables.configEntries('service-intentions').value))
    // Two groups may concern the same entry. The write is planned again after these revocations, and then finds those of the next group.
    return revocations.find(each => each.length > 0) ?? []
  }

  async #refuseOpeningCopies(copies: readonly OutdatedCopy[], changes: readonly Change[]): Promise<void> {
    const after = changedTables(snapshotOf(this.#tables), changes)
    for (const { given, stored } of copies) {
      const kept = writeOf(stored)
      if (await this.opensAccess([entrySetOf(changedTables(after, [kept])), entrySetOf(after)], [kept])) throw outdatedCopy(given, stored)
    }
  }

  #stepsOf({ changes, added, revocations }: Plan, snapshot: EntryTables): Promise<StoredChange[][]> {
    const stored = changedTables(snapshot, [...revocations, ...added])
    return planSteps(changes, { stored, datacenter: this.#datacenter, opensAccess: this.opensAccess })
  }

  /** Adds the written steps to `outcome`. Returns false if another writer has changed an entry or a revocation after `revision`. */
  async #writeSteps(steps: readonly StoredChange[][], revision: number, outcome: WriteOutcome): Promise<boolean> {
    const tables = this.#tables
    for (const step of steps) {
      const propose = (): Proposal<boolean> => {
        if (Math.max(tables.configEntries().index, tables.histories.index) > revision) return { result: false }
        const { ranges, ...transaction } = this.#transactionOf(step)
        return { result: true, ...transaction, ranges: [...ranges, noHistoryWritten(revision)] }
      }
      const committed = await this.#locks.run('graph', () => commitAt(this.#store, tables, propose))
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
    const claims = [...chains.values()].map(name => this.#virtualIps.claim('', name))
    ops.push(...claims.flatMap(each => each.ops))
    const compare = claims.flatMap(each => each.compare)
    const [only, other] = changes
    // A change of a group depends on entries that do not name it yet, which another server may write at the same time.
    if (!conditions || !only || other || only.kind === 'sameness-group')
      return { ops, compare, ranges: noEntryChanged(this.#tables.revision) }
    return { ops, compare: [unchanged(keys.configEntry(only.kind, only.name), only.before), ...conditions, ...compare], ranges: [] }
  }

  #storedOf(entry: ConfigEntry): ConfigEntry | undefined {
    return this.#stored(entry.kind, configEntryName(entry))
  }

  #stored<K extends ConfigEntryKind>(kind: K, name: string): EntryOf<K> | undefined {
    return asWritten(this.#tables.configEntry(kind, name).value)
  }

  /**
   * Changes shares (exports to a peer plus intentions for its callers): stores the entries that `compute` returns, in one transaction, and
   * returns the entries that differ. `review` gets the computed entries in each attempt, and may throw to refuse them. The change
   * lifts the revocations of the calls that it opens, unless a file causes it.
   */
  async changeShares(
    compute: (entries: ShareEntries) => ShareEntry[],
    isDryRun = false,
    { alongside, review, intent = ofCommand('lifts') }: Pick<ChangeOptions, 'alongside' | 'intent'> & { review?: ShareReview } = {},
  ): Promise<ShareChange[]> {
    const computed = compute(withRoutes(changeView(this.#tables), this.#tables, this.#datacenter)).map(asWritten)
    await this.reviewAccess?.(computed)
    await pauseFor(computed)()
    return this.#changeShares(compute, { isDryRun, alongside, review, intent })
  }

  /** Stores the imported-services entries that `edit` returns, in one transaction. `edit` reads the stored entries by their names. */
  async changeImports(
    edit: (stored: (name: string) => ImportedServices | undefined) => ImportedServices[],
    { intent = 'lifts', ...options }: Pick<ChangeOptions, 'isDryRun' | 'alongside' | 'intent'> = {},
  ): Promise<void> {
    const kind = 'imported-services' as const
    await this.#change({ ...options, intent: ofCommand(intent) }, view => {
      const stored = (name: string) => view.entry(kind, name)
      const entries = edit(stored).map(each => ({ kind, name: each.name, entry: keepClaims(stored(each.name), this.#checked(each)) }))
      return { entries, suspensions: [] }
    })
  }

  /**
   * Like `changeShares`, for a change that only ends access and so must not fail by its size. Entries that do not fit into the transaction
   * follow in further ones, for which `compute` is called again. The first transaction stores the suspensions that `suspends` returns. A
   * suspension stops Kubernetes resources from exporting to a peer, so the change may override those resources for a suspended peer.
   */
  revokeShares(
    compute: (entries: ShareEntries) => ShareEntry[],
    isDryRun = false,
    suspends?: (entries: ChangeView) => Suspension[],
    review?: ShareReview,
  ): Promise<ShareChange[]> {
    return this.#changeShares(compute, { isDryRun, review, maySplit: true, intent: ofCommand('revokes') }, suspends)
  }

  /** Like `revokeShares`, for an expiry, which is no revocation. */
  expireShares(compute: (entries: ShareEntries) => ShareEntry[]): Promise<ShareChange[]> {
    return this.#changeShares(compute, { maySplit: true })
  }

  /** Marks calls as not revoked. That opens none of them, but lets every writer open them. */
  async lift(calls: readonly PeerCall[]): Promise<void> {
    const events = calls.map(call => markEvent({ ...call, isRevoked: false }))
    const isComplete = await this.#commit('exported-services', () => {
      const { isComplete: result, ...writes } = historyWrites(events, this.#tables)
      return { result, ...writes }
    })
    if (!isComplete) await this.lift(calls)
  }

  async #changeShares(
    compute: (entries: ShareEntries) => ShareEntry[],
    { review, ...options }: ChangeOptions & { review?: ShareReview },
    suspends?: (entries: ChangeView) => Suspension[],
  ): Promise<ShareChange[]> {
    // An expansion depends on other entries, so the former entries are expanded before any of them changes.
    const former = new Map<ConfigEntry | undefined, ShareEntry | undefined>()
    const changesOf = (written: Written<{ given: ShareEntry; entry: ShareEntry | undefined }>[]): ShareChange[] => {
      const { expand } = changeView(this.#tables)
      return written.map(({ before, change }) => ({
        ...(before && { before: former.get(before) ?? expand(before as ShareEntry) }),
        after: expand(change.entry ?? change.given),
      }))
    }
    const written = await this.#change(options, view => {
      const suspensions = suspends?.(view) ?? []
      const peers = suspensions.map(each => each.peer)
      const entries = compute(withRoutes(view, this.#tables, this.#datacenter)).map(computed => {
        const entry = asWritten(computed)
        const { kind, name } = entry
        const stored = view.entry(kind, name)
        former.set(stored, view.expand(stored))
        // An exported-services entry that has Meta is not deleted with its last export.
        const isEmpty =
          kind === 'service-intentions'
            ? entry.sources.length === 0
            : kind === 'exported-services' && entry.services.length === 0 && !entry.meta
        // A change of callers leaves the exports as they are, and a copy would have to be validated and indexed again.
        const next = () => (entry === stored && peers.length === 0 ? entry : keepClaims(stored, this.#checked(entry, stored), peers))
        return { kind, name, given: entry, entry: isEmpty ? undefined : next() }
      })
      review?.(changesOf(entries.map(change => ({ before: view.entry(change.kind, change.name), change }))))
      return { entries, suspensions }
    })
    return changesOf(written)
  }

  /**
   * Stores entries for the Kubernetes controller, with their claims (marks of the owning resources) as given. A large change is split like
   * one of `revokeShares`.
   */
  async changeClaimed(compute: (view: ChangeView) => EntryChange[]): Promise<void> {
    await this.#change({ maySplit: true, leavesNoHistory: true }, view => {
      const entries = compute(view).map(({ kind, name, entry }) => ({
        kind,
        name,
        entry: entry && this.#checked(entry, view.entry(kind, name)),
      }))
      return { entries, suspensions: [] }
    })
  }

  /** Ends a suspension and the revocations of its services, so that Kubernetes resources may export them to the peer again. */
  async resume(suspension: Suspension): Promise<void> {
    await this.changeClaimed(view =>
      (['exported-services', 'service-intentions'] as const).flatMap(kind =>
        this.#tables.configEntries<ItemKind>(kind).value.flatMap(stored => {
          const { name } = stored
          return withStandIns(stored, suspension) === stored ? [] : { kind, name, entry: withStandIns(view.entry(kind, name)!, suspension) }
        }),
      ),
    )
    const marks = storedRevocations(this.#tables).get(suspension.peer) ?? []
    await this.lift(marks.filter(each => each.kind === 'share' && each.isRevoked && isSuspended(suspension, each.service)))
    await this.#commit('exported-services', () => ({ result: undefined, ops: [{ op: 'delete', key: keys.suspension(suspension.peer) }] }))
  }

  async #change<C extends EntryChange>(options: ChangeOptions, compute: Compute<C>): Promise<Written<C>[]> {
    const { written, isComplete } = await this.#changeOnce(options, compute)
    return isComplete ? written : [...written, ...(await this.#change(options, compute))]
  }

  #changeOnce<C extends EntryChange>(
    { isDryRun, intent, maySplit, leavesNoHistory, alongside }: ChangeOptions,
    compute: Compute<C>,
  ): Promise<{ written: Written<C>[]; isComplete: boolean }> {
    return this.#commit('exported-services', () => {
      const compare = new Map<string, Compare>()
      const view = changeView(this.#tables, compare)
      const { entries: computed, suspensions } = compute(view)
      const ruling = ruleOn(computed, intent, this.#tables, this.#datacenter)
      if (ruling.omitsItems && currentActor()?.claimedFile) throw wouldReopen(ruling)
      const ruled = ruling.changes.map((change, at) => ({ ...computed[at], ...change }) as C)
      const own = ruled.slice(0, computed.length)
      // The changes that the rule has added go first, because they only close access.
      const entries = [...ruled.slice(own.length), ...(maySplit ? own.toSorted((a, b) => revocationRank(a) - revocationRank(b)) : own)]
      const overridden = suspensions.map(each => each.peer)
      const ops = suspensions.flatMap(each =>
        isSameRecord(view.suspension(each.peer), each) ? [] : putRecord(keys.suspension(each.peer), each),
      )
      const checks = new EntryChecks(this.#tables, entries, this.#datacenter)
      let bytes = 0
      let isComplete = true
      let isAtomic: boolean | undefined
      const written = entries.flatMap(change => {
        const { kind, name, entry } = change
        const before = view.entry(kind, name)
        if (entry ? isSameRecord(before, entry) : before === undefined) return []
        if (before) this.beforeChange?.(this.#stored(kind, name)!, entry, overridden)
        checks.demandConsistent({ kind, name, entry })
        const key = keys.configEntry(kind, name)
        const op: Op = entry ? putEntry(key, before, entry) : { op: 'delete', key }
        const isFirst = bytes === 0
        bytes += key.length + (op.op === 'put' ? op.value.length : 0)
        if (bytes > maxChangeBytes) isAtomic ??= !maySplit || entries.some(each => addsExport(view.exports, each.entry))
        if (isAtomic) throw tooLarge(entries)
        if (bytes > maxChangeBytes && !isFirst && !isDryRun) isComplete = false
        if (!isComplete) return []
        ops.push(op)
        if (entry && beginsChain(kind)) {
          const claim = this.#virtualIps.claim('', name)
          ops.push(...claim.ops)
          for (const each of claim.compare) compare.set(each.key, each)
        }
        return [{ before, change }]
      })
      const result = { written, isComplete }
      const more = alongside?.() ?? { ops: [], compare: [] }
      this.#report(ruling)
      // No Kubernetes resource undoes a revocation.
      if (intent === 'revokes') refineActor({ undoneBy: undefined })
      if (isDryRun) return { result }
      for (const each of checks.conditions) compare.set(each.key, each)
      const events = leavesNoHistory ? [] : historyEvents(entries, view, currentActor())
      const history = historyWrites([...events, ...ruling.events], this.#tables)
      const conditions = [...compare.values(), ...ruling.compare, ...history.compare]
      // Histories that do not fit go first, so that no revocation is stored without its history.
      if (!history.isComplete) return { result: { written: [], isComplete: false }, ops: history.ops, compare: conditions }
      return { result, ops: [...ops, ...history.ops, ...more.ops], compare: [...conditions, ...more.compare], ranges: ruling.ranges }
    })
  }

  /** The form in which a complete `write` would store the entry. Throws if it is invalid by itself. */
  validated<E extends ConfigEntry>(entry: E): E {
    const next = keepRestrictions(undefined, this.#checked(entry)) as E
    refuseUnenforced(next, this.#tables, changedTables(this.#tables, [writeOf(next)]))
    return next
  }

  /** Returns the entry in its stored form. Throws if the entry is invalid by itself. Peers whose part equals that of `stored` are not checked. */
  #checked<E extends ConfigEntry>(entry: E, stored?: ConfigEntry): E {
    const { partitionName } = this.#tables
    const normal = normaliseConfigEntry(asWritten(entry), partitionName)
    const [, changed] = withChangedPeers(stored, normal)
    // The whole entry decides about a problem: the reduced one may be empty, and has its items at other positions.
    const problem = checkConfigEntry(changed, partitionName) && checkConfigEntry(normal, partitionName)
    if (problem !== undefined) throw new MeshError('invalid', problem)
    return storedForm(normal)
  }

  /** How the stored entry of this kind and name compares with what a complete `write` would store. */
  compare(entry: ConfigEntry): 'missing' | 'same' | 'different' {
    const next = keepRestrictions(undefined, storedForm(normaliseConfigEntry(entry, this.#tables.partitionName)))
    const current = this.#stored(next.kind, configEntryName(next))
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
      const isKept = await this.#commit('service-defaults', () => {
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

  #commit<T>(kind: ConfigEntryKind, propose: () => Proposal<T>): Promise<T> {
    const write = () => commit(this.#store, this.#tables, propose)
    return concernsChains(kind) || ['jwt-provider', 'api-gateway', 'http-route', 'imported-services'].includes(kind)
      ? this.#locks.run('graph', write)
      : write()
  }
}

/**
 * The order in which a split change is written. The exports close the gateways. The intentions of `*` come next, or they would apply where
 * a narrower source has been removed.
 */
function revocationRank({ kind, name }: EntryChange): number {
  return kind === 'exported-services' ? 0 : name === '*' ? 1 : 2
}

/** Returns what a write awaits between its phases. Only a large one lets other requests be served there. */
function pauseFor(entries: readonly ConfigEntry[]): () => Promise<void> | undefined {
  const items = entries.reduce((sum, each) => sum + (each.kind === 'exported-services' ? each.services.length : 1), 0)
  return items > maxUnpausedItems ? nextSlice : () => undefined
}

function addsExport(stored: ItemEntry | undefined, next: ItemEntry | undefined): boolean {
  if (next?.kind !== 'exported-services') return false
  const present = new Set(itemsOf(stored).map(itemKey))
  return itemsOf(next).some(item => item.type === 'export' && !present.has(itemKey(item)))
}

/** A file of `isthmus apply` uses the operations of the commands, but neither revokes nor lifts. */
function ofCommand(intent: Intent): Intent | undefined {
  return currentActor()?.claimedFile ? undefined : intent
}

/** Adds the values that the API shows for missing fields (wire/views/config-entry-json.ts), so that a copy equals its stored entry. */
function withZeroValues(entry: ConfigEntry): object {
  if (entry.kind === 'service-defaults') return { ...entry, protocol: entry.protocol ?? '' }
  if (entry.kind === 'mesh') return { ...entry, transparentProxy: { meshDestinationsOnly: false, ...entry.transparentProxy } }
  if (entry.kind !== 'ingress-gateway' || !entry.defaults) return entry
  return { ...entry, defaults: { maxConnections: 0, maxPendingRequests: 0, maxConcurrentRequests: 0, ...entry.defaults } }
}

/** Returns the changes that differ from the stored entries. */
function effectiveChanges(changes: readonly Change[], stored: EntryTables): StoredChange[] {
  return changes.flatMap(({ kind, name, entry }) => {
    const before = asWritten(stored.configEntry(kind, name).value)
    return (entry ? isSameRecord(before, entry) : !before) ? [] : { kind, name, before, entry }
  })
}

function addStep(outcome: WriteOutcome, written: readonly StoredChange[]): void {
  outcome.changes.push(...written)
  if (written.length > 0) outcome.steps += 1
}

interface OutdatedCopy {
  given: ConfigEntry
  stored: ConfigEntry
}

function versionOf({ stored }: OutdatedCopy): string {
  return `${entryKey(writeOf(stored))} ${stored.modifyIndex}`
}

/** Returns the writes that change an entry, and were read from this cluster before the last change of that entry. */
function outdatedCopies(writes: readonly EntryWrite[], changes: readonly StoredChange[]): OutdatedCopy[] {
  const changed = new Map(changes.map(each => [entryKey(each), each.before]))
  return writes.flatMap(({ entry: given, cas }) => {
    const stored = cas === undefined && given.modifyIndex > 0 && changed.get(entryKey(writeOf(given)))
    return stored && given.createIndex === stored.createIndex && given.modifyIndex < stored.modifyIndex ? { given, stored } : []
  })
}

function outdatedCopy(given: ConfigEntry, stored: ConfigEntry): MeshError {
  const read = isthmus`config read --kind ${given.kind} --name ${configEntryName(given)}`
  return new MeshError(
    'conflict',
    advised`the entry has changed since this copy was read (ModifyIndex ${String(given.modifyIndex)}, now ${String(stored.modifyIndex)}), and writing the copy could open access. Nothing was changed. Repeat your edit on the output of: ${read}`,
  )
}

function wouldReopen({ calls }: Ruling): MeshError {
  const call = calls[0]!
  return new MeshError('conflict', `${closedCallText(call)} was revoked, so only the command "${call.kind}" opens it`)
}

function tooLarge(changes: readonly EntryChange[]): MeshError {
  const services = changes.filter(each => each.kind === 'service-intentions').map(each => each.name)
  const advice = services.length > 1 ? 'share these services one at a time' : 'first unshare callers that no longer need access'
  const entries = `the exports and the intentions of ${services.join(', ') || 'its services'}`
  return new MeshError(
    'too-large',
    `this change would write more than ${maxChangeBytes / 1024} KiB, because it rewrites ${entries}; ${advice}`,
  )
}

/** Keeps the fields of intention sources that no client can see, so that not even a complete write removes them by omission. */
function withStoredMarks(stored: ConfigEntry | undefined, entry: ConfigEntry): ConfigEntry {
  if (stored?.kind !== 'service-intentions' || entry.kind !== stored.kind) return entry
  const former = (source: IntentionSource) =>
    sourcesFrom(stored, source).find(
      each => isSameName(each.name, source.name) && each.action === 'deny' && each.samenessGroup === source.samenessGroup,
    )
  return {
    ...entry,
    sources: entry.sources.map(each => (each.action === 'deny' ? withStoredTerms(each, former(each)) : each)),
  }
}

function putEntry(key: string, stored: ConfigEntry | undefined, entry: ConfigEntry): Op {
  return listsPeers(entry) ? putNextVersion(key, stored, entry) : putRecord(key, entry)
}

function storedForm<E extends ConfigEntry>(normal: E): E {
  return {
    ...normal,
    ...(normal.kind === 'service-defaults' && !normal.protocol && saysTcp),
    ...(hasCaptureSettings(normal) && captureMark),
  }
}
