/**
 * Changes single items of config entries, for the commands that share and import, and for the Kubernetes controller. The entries are
 * computed in each attempt of the commit, and stored together with their histories and with the revocations that the command adds or lifts.
 */
import { isEmptyIntentions } from '../../../../mesh/config/intention-entry.ts'
import { MeshError } from '../../../../lib/errors.ts'
import { nextSlice } from '../../../../lib/time/slices.ts'
import { type HistoryEvent, revisedEvents } from '../../../../mesh/apply/history.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import type { ImportedServices } from '../../../../mesh/config/imported-services.ts'
import type { Call, Revocation } from '../../../../mesh/revocation/revocation.ts'
import type { RevocationChanges, Revocations } from '../../../../mesh/revocation/revocations.ts'
import { keepClaims } from '../../../../mesh/sharing/claims.ts'
import { type ItemEntry, itemKey, itemsOf } from '../../../../mesh/sharing/entry-items.ts'
import { asWritten } from '../../../../mesh/sharing/group-expansion.ts'
import type { ShareEntry } from '../../../../mesh/sharing/shares.ts'
import type { Suspension } from '../../../../mesh/sharing/suspension.ts'
import { attribution, currentActor, refineActor } from '../../../lib/actor.ts'
import { type Compare, type Op, storeLimits } from '../../store/store.ts'
import { isSameRecord, type Proposal, putRecord } from '../commit.ts'
import { historyWrites } from '../history-writes.ts'
import { keys } from '../keys.ts'
import type { Alongside } from '../pending-changes.ts'
import { beginsChain } from './chains.ts'
import { changeView, type ChangeView, type EntryChange, withRoutes } from './change-view.ts'
import { EntryChecks } from './entry-checks.ts'
import { type EntryStore, pauseFor } from './entry-store.ts'
import { historyEvents, revocationEvents } from './history-events.ts'
import { checkedEntry, putEntry } from './stored-form.ts'

/** Maximum size of the entries in one change of shares. The rest of the transaction is for its conditions and audit records. */
const maxChangeBytes = storeLimits.maxTxnBytes - 64 * 1024

export interface ShareChange {
  before?: ShareEntry
  after: ShareEntry
}

/** The config entries and revocations that a command has changed. */
export interface Edit<C = ShareChange> {
  changes: C[]
  revocations: RevocationChanges
}

/** The revocations that a command adds or lifts. They are ignored for a file of `isthmus apply`, which uses the same operations. */
export interface Revision {
  revokes?: readonly Revocation[] | undefined
  lifts?: readonly Call[] | undefined
  /** The peer that is offboarded. */
  offboarded?: string | undefined
}

export type Computed<E> = E[] | (Revision & { entries: E[]; suspensions?: Suspension[] })

export interface ChangeOptions<C = ShareChange> {
  isDryRun?: boolean | undefined
  /** Returns further writes for the same transaction. It is called for each attempt. */
  alongside?: (() => Alongside) | undefined
  /** Gets the change in each attempt, and may throw to refuse it. */
  review?: ((edit: Edit<C>) => void) | undefined
}

interface Options extends ChangeOptions<Written> {
  /**
   * Lets a change beyond `maxChangeBytes` take several transactions, so that a revocation cannot fail by its size. A change that adds an
   * export is never split, because the export must not be stored without its intentions.
   */
  maySplit?: boolean
  /** Set for the Kubernetes controller, whose changes files may undo. */
  leavesNoHistory?: boolean
}

interface Written extends EntryChange {
  before: ItemEntry | undefined
}

/** The result of one transaction. The `pending` events did not fit into it. */
interface Round extends Edit<Written> {
  pending: HistoryEvent[]
  isComplete: boolean
}

type Compute = (view: ChangeView) => Exclude<Computed<EntryChange>, EntryChange[]>

export class ItemWriter {
  readonly #store: EntryStore

  constructor(store: EntryStore) {
    this.#store = store
  }

  /** Stores the exports and intentions that `compute` returns, in one transaction. */
  async changeShares(compute: (view: ChangeView) => Computed<ShareEntry>, options: ChangeOptions = {}): Promise<Edit> {
    const computed = withRevision(compute(this.#view())).entries.map(asWritten)
    await this.#store.hooks.reviewAccess?.(computed)
    await pauseFor(computed)()
    return this.#changeShares(compute, options)
  }

  /**
   * Like `changeShares`, for a change that only ends access and so must not fail by its size. Entries that do not fit into the transaction
   * follow in further ones, for which `compute` is called again. A suspension stops Kubernetes resources from exporting to a peer, so the
   * change may override those resources for a peer that it suspends.
   */
  revoke(compute: (view: ChangeView) => Computed<ShareEntry>, options: ChangeOptions = {}): Promise<Edit> {
    return this.#changeShares(compute, options, true)
  }

  /** Stores the imported-services entries that `compute` returns, in one transaction. */
  changeImports(compute: (view: ChangeView) => Computed<ImportedServices>, options: ChangeOptions<unknown> = {}): Promise<Edit<unknown>> {
    return this.#change(options, view => {
      const { entries, ...revision } = withRevision(compute(view))
      const changeOf = (entry: ImportedServices) => ({
        kind: entry.kind,
        name: entry.name,
        entry: keepClaims(view.entry(entry.kind, entry.name), checkedEntry(entry, view.partition)),
      })
      return { ...revision, entries: entries.map(changeOf) }
    })
  }

  /** Stores entries for the Kubernetes controller, with their claims (marks of the owning resources) as given. A large change is split. */
  async changeClaimed(compute: (view: ChangeView) => EntryChange[]): Promise<void> {
    await this.#change({ maySplit: true, leavesNoHistory: true }, view => ({
      entries: compute(view).map(({ kind, name, entry }) => ({
        kind,
        name,
        entry: entry && checkedEntry(entry, view.partition, view.entry(kind, name)),
      })),
    }))
  }

  #view(compare?: Map<string, Compare>, older = this.#store.olderServers()): ChangeView {
    const { tables, datacenter } = this.#store
    return { ...withRoutes(changeView(tables, compare), tables, datacenter), ...(older && { revocations: older.revocations }) }
  }

  async #changeShares(
    compute: (view: ChangeView) => Computed<ShareEntry>,
    { review, ...options }: ChangeOptions,
    maySplit = false,
  ): Promise<Edit> {
    // An expansion depends on other entries, so the former entries are expanded before any of them changes.
    const former = new Map<ConfigEntry | undefined, ShareEntry | undefined>()
    const emptied = new Map<ConfigEntry | undefined, ShareEntry>()
    const editOf = ({ changes, revocations }: Edit<Written>): Edit => {
      const { expand } = changeView(this.#store.tables)
      const changeOf = ({ before, entry }: Written) => ({
        ...(before && { before: former.get(before) ?? expand(before as ShareEntry) }),
        after: expand((entry as ShareEntry | undefined) ?? emptied.get(before)!),
      })
      return { changes: changes.map(changeOf), revocations }
    }
    const edit = await this.#change({ ...options, maySplit, review: review && (each => review(editOf(each))) }, view => {
      const { entries, ...revision } = withRevision(compute(view))
      const peers = revision.suspensions?.map(each => each.peer) ?? []
      const changeOf = (entry: ShareEntry): EntryChange => {
        const { kind, name } = entry
        const stored = view.entry(kind, name)
        former.set(stored, view.expand(stored))
        // An exported-services entry that has Meta is not deleted with its last export.
        const isEmpty =
          kind === 'service-intentions'
            ? isEmptyIntentions(entry)
            : kind === 'exported-services' && entry.services.length === 0 && !entry.meta
        if (isEmpty) emptied.set(stored, entry)
        // A change of callers leaves the exports as they are, and a copy would have to be validated and indexed again.
        const next = () =>
          entry === stored && peers.length === 0 ? entry : keepClaims(stored, checkedEntry(entry, view.partition, stored), peers)
        return { kind, name, entry: isEmpty ? undefined : next() }
      }
      return { ...revision, entries: entries.map(asWritten).map(changeOf) }
    })
    return editOf(edit)
  }

  async #change(options: Options, compute: Compute): Promise<Edit<Written>> {
    const edit: Edit<Written> = { changes: [], revocations: { added: [], removed: [] } }
    for (let round: Round | undefined; !round?.isComplete;) {
      if (round) await nextSlice()
      round = (await this.#store.commit('exported-services', () => this.#propose(options, compute))).result
      await this.#storeEvents(round.pending)
      edit.changes.push(...round.changes)
      for (const list of ['added', 'removed'] as const) edit.revocations[list].push(...round.revocations[list])
    }
    return edit
  }

  async #storeEvents(events: readonly HistoryEvent[]): Promise<void> {
    for (let isStored = events.length === 0; !isStored;) {
      await nextSlice()
      const committed = await this.#store.commit('exported-services', () => {
        const { isComplete: result, ...writes } = historyWrites(events, this.#store.tables)
        return { result, ...writes }
      })
      isStored = committed.result
    }
  }

  #propose(options: Options, compute: Compute): Proposal<Round> {
    const { tables } = this.#store
    const [compare, older, actor] = [new Map<string, Compare>(), this.#store.olderServers(), currentActor()]
    const view = this.#view(compare, older)
    const { entries: computed, suspensions = [], ...given } = compute(view)
    const revision = actor?.claimedFile ? {} : given
    const next = revised(view.revocations, revision)
    const revocations = next.changesSince(view.revocations)
    const isCommand = Boolean(revision.revokes ?? revision.lifts)
    if (!isCommand) older?.demandEnforced(computed)
    const stored = (isCommand && older?.storedForm(computed, next, revision.lifts ?? [])) || undefined
    const entries = (stored?.changes as EntryChange[] | undefined) ?? computed
    const { changes, ops, isComplete } = this.#writes(entries, suspensions, { ...options, view, compare })
    options.review?.({ changes, revocations })
    // No Kubernetes resource undoes a revocation.
    if (revision.revokes) refineActor({ undoneBy: undefined })
    const more = options.alongside?.() ?? { ops: [], compare: [] }
    const result: Round = { changes, revocations, pending: [], isComplete }
    if (options.isDryRun) return { result }

    const ofEntries = options.leavesNoHistory
      ? []
      : [...historyEvents(computed, view, actor), ...revocationEvents(revision.revokes ?? [], computed, view)]
    const ofRevocations = stored?.events ?? revisedEvents(revocations)
    let history = historyWrites([...ofEntries, ...ofRevocations], tables)
    // Lifts that do not fit follow the entries, which may have narrower terms than the grant that a lift opens.
    if (!history.isComplete && revision.lifts) [history, result.pending] = [historyWrites(ofEntries, tables), ofRevocations]
    if (!history.isComplete) {
      // Other histories go first, so that no grant is removed without its revocation. The entries are then computed again.
      const first = revision.lifts
        ? { pending: ofEntries, revocations: { added: [], removed: [] } }
        : { pending: [...ofEntries, ...ofRevocations] }
      return { result: { changes: [], revocations, isComplete: false, ...first } }
    }
    const conditions = [...compare.values(), ...history.compare, ...more.compare]
    return { result, ops: [...ops, ...history.ops, ...more.ops], compare: conditions, ranges: older?.ranges ?? [] }
  }

  /** Validates the changes, and returns the writes of those that differ and fit into one transaction. */
  #writes(
    given: readonly EntryChange[],
    suspensions: readonly Suspension[],
    { view, compare, maySplit, isDryRun }: Options & { view: ChangeView; compare: Map<string, Compare> },
  ): { changes: Written[]; ops: Op[]; isComplete: boolean } {
    const { tables, datacenter, hooks, virtualIps } = this.#store
    const entries = maySplit ? given.toSorted((a, b) => revocationRank(a) - revocationRank(b)) : given
    const overridden = suspensions.map(each => each.peer)
    const ops = suspensions.flatMap(each =>
      isSameRecord(view.suspension(each.peer), each) ? [] : putRecord(keys.suspension(each.peer), each),
    )
    const checks = new EntryChecks(tables, entries, datacenter)
    let bytes = 0
    let isComplete = true
    let isAtomic: boolean | undefined
    const changes = entries.flatMap(({ kind, name, entry }) => {
      const before = view.entry(kind, name)
      if (entry ? isSameRecord(before, entry) : before === undefined) return []
      if (before) hooks.beforeChange?.(this.#store.stored(kind, name)!, entry, overridden)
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
        const claim = virtualIps.claim('', name)
        ops.push(...claim.ops)
        for (const each of claim.compare) compare.set(each.key, each)
      }
      return [{ kind, name, entry, before }]
    })
    for (const each of checks.conditions) compare.set(each.key, each)
    return { changes, ops, isComplete }
  }
}

function withRevision<E>(computed: Computed<E>): Exclude<Computed<E>, E[]> {
  return Array.isArray(computed) ? { entries: computed } : computed
}

function revised(stored: Revocations, { revokes = [], lifts = [], offboarded }: Revision): Revocations {
  const author = attribution()
  const next = stored.lifting(lifts).adding(revokes.map(each => ({ ...each, ...author })))
  return offboarded === undefined ? next : next.withoutTermsOf(offboarded)
}

/**
 * The order in which a split change is written. The exports close the gateways. The intentions of `*` come next, or they would apply where
 * a narrower source has been removed.
 */
function revocationRank({ kind, name }: EntryChange): number {
  return kind === 'exported-services' ? 0 : name === '*' ? 1 : 2
}

function addsExport(stored: ItemEntry | undefined, next: ItemEntry | undefined): boolean {
  if (next?.kind !== 'exported-services') return false
  const present = new Set(itemsOf(stored).map(itemKey))
  return itemsOf(next).some(item => item.type === 'export' && !present.has(itemKey(item)))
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
