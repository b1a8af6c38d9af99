/**
 * Writes config entries. An entry is validated by itself and together with the others before it is stored. Writing an identical entry
 * changes nothing. Every change passes the rule for revocations (revocation-rule.ts).
 */
import { MeshError, multiError } from '../../../../lib/errors.ts'
import { KeyedMutex } from '../../../../lib/keyed-mutex.ts'
import { advised, isthmus, plainText } from '../../../../lib/text/advice.ts'
import { ownPortMark } from '../../../../mesh/acl/defaults-permissions.ts'
import type { ImportedServices } from '../../../../mesh/config/imported-services.ts'
import { keepClaims, withStandIns } from '../../../../mesh/sharing/claims.ts'
import { itemKey, itemsOf, type ItemEntry, type ItemKind } from '../../../../mesh/sharing/entry-items.ts'
import { isSuspended, type Suspension } from '../../../../mesh/sharing/suspension.ts'
import { listsPeers, withChangedPeers } from '../../../../mesh/config/changed-peers.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import { providersOf, type ServiceIntentions, IntentionSource } from '../../../../mesh/config/intention-entry.ts'
import { keepRestrictions } from '../../../../mesh/validation/restrictions.ts'
import type { ShareEntries, ShareEntry } from '../../../../mesh/sharing/shares.ts'
import { hostConflict } from '../../../../mesh/authorization/imports.ts'
import { isHttpLike, protocolOf } from '../../../../mesh/config/protocol.ts'
import { checkConfigEntry, configEntryName, normaliseConfigEntry } from '../../../../mesh/validation/config-entry-check.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import { storeLimits, type Compare, type Op, type Store } from '../../store/store.ts'
import { batches } from '../../store/batches.ts'
import type { Alongside } from '../pending-changes.ts'
import { beginsChain, demandValidChains, concernsChains } from './chains.ts'
import { changeView, type ChangeView, type EntryChange, withRoutes } from './change-view.ts'
import { commit, isSameRecord, putNextVersion, putRecord, unchanged, type Proposal } from '../commit.ts'
import { providersOfEntry } from '../../../../mesh/edge/edge-tokens.ts'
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
import { withTermsMark } from '../../../../mesh/sharing/new-terms.ts'
import { withStoredTerms } from '../../../../mesh/sharing/share-state.ts'
import { revocationsForRemoval } from '../../../../mesh/access/group-removal.ts'
import type { SamenessGroup } from '../../../../mesh/config/sameness-group.ts'
import { asWritten } from '../../../../mesh/sharing/group-expansion.ts'
import { closedCallText, keptClosedNotes } from '../../../../mesh/access/keep-closed.ts'
import { type Change, markEvent, type PeerCall } from '../../../../mesh/access/revocations.ts'
import { type Intent, ruleOn, type Ruling, storedRevocations } from './revocation-rule.ts'
import { demandGroupChange, demandGroups, noEntryWritten } from './group-references.ts'

/**
 * Marks a stored service-defaults entry whose missing protocol means tcp. Before format 3, it meant the protocol of
 * proxy-defaults (see `keepProtocols`). No API shows the mark.
 */
const saysTcp = { saysTcp: true }

/** Maximum size of the entries in one change of shares. The rest of the transaction is for its conditions and audit records. */
const maxChangeBytes = storeLimits.maxTxnBytes - 64 * 1024

export interface ShareChange {
  before?: ShareEntry
  after: ShareEntry
}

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

interface WriteOptions {
  isComplete?: boolean
  exposesOwnPortOnly?: boolean
  revokes?: boolean
}

/** `repeat` means that the transaction has stored only changes which must come first. */
type Outcome = boolean | 'repeat'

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
  reviewAccess: ((written: readonly ConfigEntry[]) => Promise<void>) | undefined
  /** Hook that decides whether the write of an outdated copy would open access. Until it is set, every such write is refused. */
  opensAccess: ((written: ConfigEntry) => Promise<boolean>) | undefined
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

  /**
   * Returns false if `cas` is not the stored revision; 0 means that the entry must not exist. Stored restrictions that the entry omits are
   * kept, unless `isComplete` is set. Without `cas`, throws if the entry is an outdated copy of the stored one and would open access.
   * With `revokes`, the calls that the write closes are revoked.
   */
  async write(entry: ConfigEntry, cas?: number, options: WriteOptions = {}): Promise<boolean> {
    const { isComplete = false, exposesOwnPortOnly = false, revokes = false } = options
    const given = { ...this.#checked(entry), ...(exposesOwnPortOnly && ownPortMark) }
    const name = configEntryName(given)
    await this.reviewAccess?.([keepRestrictions(isComplete ? undefined : this.#stored(given.kind, name), given)])
    const isWritten = await this.#commit<Outcome | 'needs-revocations' | { newer: ConfigEntry }>(given.kind, () => {
      const current = this.#stored(given.kind, name)
      const kept = keepClaims(current, withStoredMarks(current, keepRestrictions(isComplete ? undefined : current, given)))
      const next = withHostSettings(withTermsMark(current, kept), this.#tables)
      // Writing an identical entry succeeds, whatever revision is given.
      if (isSameRecord(current, next)) return { result: true }
      if (cas !== undefined && cas !== (current?.modifyIndex ?? 0)) return { result: false }
      if (cas === undefined && current && isOutdatedCopy(given, current)) return { result: { newer: current } }
      const compare = this.#checkTogether(next.kind, name, next)
      refuseUnenforced(next, this.#tables)
      if (next.kind === 'sameness-group') {
        const view = withRoutes(changeView(this.#tables), this.#tables, this.#datacenter)
        if (this.#revocationsFor(next, view).length > 0) return { result: 'needs-revocations' }
      }
      const key = keys.configEntry(next.kind, name)
      const same = cas === undefined && next === given && !given.modifyIndex ? [] : [unchanged(key, current)]
      return this.#propose({ kind: next.kind, name, entry: next }, [...compare, ...same], revokes ? 'revokes' : undefined)
    })
    if (typeof isWritten === 'boolean') return isWritten
    if (isWritten === 'repeat') return this.write(entry, cas, options)
    if (isWritten !== 'needs-revocations') {
      if ((await this.opensAccess?.(given)) !== false) throw outdatedCopy(given, isWritten.newer)
      // The review holds only for that version. After a further change, it is repeated.
      return (await this.write(entry, isWritten.newer.modifyIndex, options)) || this.write(entry, undefined, options)
    }
    // The revocations go first. They may need several transactions, and by themselves they only close access.
    await this.revokeShares(entries => this.#revocationsFor(given as SamenessGroup, entries))
    return this.write(entry, cas, options)
  }

  /** Proposes a validated change of one entry, together with the changes of other entries that it needs. */
  #propose(change: Change, conditions: Compare[], intent?: Intent): Proposal<Outcome> {
    const group = change.entry?.kind === 'sameness-group' ? change.entry : undefined
    const ruling = ruleOn([change, ...((group && this.changesForGroup?.(group)) ?? [])], intent, this.#tables, this.#datacenter)
    const history = historyWrites(ruling.events, this.#tables)
    const compare = [...conditions, ...ruling.compare, ...history.compare]
    const ranges = [...ruling.ranges, ...(change.kind === 'sameness-group' ? [noEntryWritten(this.#tables)] : [])]
    // The given change goes last, because the others may need transactions of their own.
    const ops = ruling.changes.toReversed().flatMap(({ kind, name, entry }): Op | [] => {
      const [key, stored] = [keys.configEntry(kind, name), this.#stored(kind, name)]
      if (entry ? isSameRecord(stored, entry) : !stored) return []
      return entry ? putEntry(key, stored, entry) : { op: 'delete', key }
    })
    if (!history.isComplete) return { result: 'repeat', ops: history.ops, compare, ranges }
    const [first = [], further] = batches([...history.ops, ...ops])
    if (further) return { result: 'repeat', ops: first, compare, ranges }
    this.#report(ruling)
    // A name with a chain is dialled like a service, so it gets a virtual address.
    const claim = change.entry && beginsChain(change.kind) ? this.#virtualIps.claim('', change.name) : { compare: [], ops: [] }
    return { result: true, ops: [...first, ...claim.ops], compare: [...compare, ...claim.compare], ranges }
  }

  /** Gives the actor a note for each call that stays closed. A repeated attempt adds none twice. */
  #report({ calls }: Ruling): void {
    const notes = currentActor()?.keptClosed
    const known = new Set(notes?.map(plainText))
    notes?.push(...keptClosedNotes(calls, this.#tables.partitionName).filter(each => !known.has(plainText(each))))
  }

  /** Returns the intentions that must change before the members that `next` lacks leave the group. */
  #revocationsFor(next: SamenessGroup, view: ShareEntries): ServiceIntentions[] {
    return revocationsForRemoval(view, next, this.#tables.configEntries('service-intentions').value)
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
    await this.reviewAccess?.(compute(withRoutes(changeView(this.#tables), this.#tables, this.#datacenter)).map(asWritten))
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
  ): Promise<ShareChange[]> {
    return this.#changeShares(compute, { isDryRun, maySplit: true, intent: ofCommand('revokes') }, suspends)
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
        return { kind, name, given: entry, entry: isEmpty ? undefined : keepClaims(stored, this.#checked(entry, stored), peers) }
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
      let bytes = 0
      let isComplete = true
      let isAtomic: boolean | undefined
      const written = entries.flatMap(change => {
        const { kind, name } = change
        const before = view.entry(kind, name)
        const entry = change.entry && withTermsMark(before, change.entry)
        if (entry ? isSameRecord(before, entry) : before === undefined) return []
        for (const each of this.#checkTogether(kind, name, entry, entries, overridden)) compare.set(each.key, each)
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
    refuseUnenforced(next, this.#tables)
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
    return isSameRecord(unmarked(current), unmarked(withHostSettings(withTermsMark(current, next), this.#tables))) ? 'same' : 'different'
  }

  /** Returns false if `cas` is not the stored revision. Deleting an entry that does not exist succeeds. The settings of `isthmus up` stay. */
  async delete(kind: ConfigEntryKind, name: string, cas?: number): Promise<boolean> {
    const isDeleted = await this.#commit<Outcome>(kind, () => {
      const current = this.#tables.configEntry(kind, name).value
      if (!current) return { result: true }
      if (cas !== undefined && cas !== current.modifyIndex) return { result: false }
      const rest = afterDeletion(kind, this.#tables)
      if (rest && isSameRecord(current, rest)) return { result: true }
      const compare = this.#checkTogether(kind, name, undefined)
      const key = keys.configEntry(kind, name)
      const same = cas === undefined ? [] : [unchanged(key, current)]
      return this.#propose({ kind, name, entry: rest }, [...compare, ...same])
    })
    return isDeleted === 'repeat' ? this.delete(kind, name, cas) : isDeleted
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

  /** Throws if the entries would contradict each other. Returns the conditions under which the check holds. */
  #checkTogether(
    kind: ConfigEntryKind,
    name: string,
    next: ConfigEntry | undefined,
    together: readonly EntryChange[] = [],
    overridden: readonly string[] = [],
  ): Compare[] {
    const current = this.#stored(kind, name)
    if (current) this.beforeChange?.(current, next, overridden)
    if (kind === 'sameness-group') demandGroupChange(name, next as SamenessGroup | undefined, this.#tables)
    return [...(next ? demandGroups(next, this.#tables) : []), ...this.#checkKind(kind, name, next, together)]
  }

  #checkKind(kind: ConfigEntryKind, name: string, next: ConfigEntry | undefined, together: readonly EntryChange[]): Compare[] {
    if (kind === 'service-intentions') return next?.kind === kind ? this.#checkIntentions(next, together) : []
    if (next?.kind === 'api-gateway' || next?.kind === 'http-route') return this.#checkProviders(providersOfEntry(next))
    if (next?.kind === 'imported-services' || (next?.kind === 'service-defaults' && next.destination)) this.#checkHosts(next)
    if (next?.kind === 'mesh' || (kind === 'file-system-certificate' && !next)) return this.#checkGuestCertificate(name, next)
    if (kind === 'jwt-provider' && next === undefined) this.#refuseInUse(name)
    if (concernsChains(kind)) demandValidChains(this.#tables, this.#datacenter, { kind, name, entry: next }, together)
    if (kind !== 'service-defaults' && kind !== 'proxy-defaults') return []
    const compare: Compare[] = []
    if (next?.kind === kind && next.mutualTlsMode === 'permissive') {
      const mesh = this.#tables.configEntry('mesh', 'mesh').value
      if (!mesh?.allowEnablingPermissiveMutualTls) {
        throw new MeshError(
          'invalid',
          'cannot set MutualTLSMode=permissive because AllowEnablingPermissiveMutualTLS=false in the mesh config entry',
        )
      }
      compare.push(unchanged(keys.configEntry('mesh', 'mesh'), mesh))
    }
    const concerned =
      kind === 'service-defaults'
        ? [this.#tables.configEntry('service-intentions', name).value]
        : this.#tables.configEntries('service-intentions').value
    for (const intentions of concerned.map(asWritten)) {
      // Intentions that change together with the protocol are checked in their new form.
      if (!intentions || !hasPermissions(intentions) || isReplaced(intentions, together)) continue
      refuseOnBytes(intentions.name, this.#protocolWith(intentions.name, kind, next))
      compare.push(unchanged(keys.configEntry('service-intentions', intentions.name), intentions))
    }
    return compare
  }

  /** An imported host must lead to one service, and must not be the address of a `Destination`. */
  #checkHosts(next: EntryOf<'imported-services' | 'service-defaults'>): void {
    const isOther = (each: typeof next) => each.kind !== next.kind || !isSameName(each.name, next.name)
    const stored = [
      ...this.#tables.configEntries('imported-services').value,
      ...(next.kind === 'imported-services' ? this.#tables.configEntries('service-defaults').value.filter(each => each.destination) : []),
    ]
    const all = [...stored.filter(isOther), next]
    const imports = all.filter(each => each.kind === 'imported-services')
    const destinations = all.flatMap(each =>
      each.kind === 'service-defaults' ? { name: each.name, addresses: each.destination?.addresses ?? [] } : [],
    )
    const problem = hostConflict(imports, destinations)
    if (problem !== undefined) throw new MeshError('invalid', problem)
  }

  /**
   * Checks that the certificate in `Guests.Certificate` of the mesh entry exists after the change. `next` is undefined if the certificate
   * `name` is being deleted.
   */
  #checkGuestCertificate(name: string, next: ConfigEntry | undefined): Compare[] {
    if (next?.kind !== 'mesh') {
      const mesh = this.#tables.configEntry('mesh', 'mesh').value
      if (!isSameName(mesh?.guests?.certificate ?? '', name)) return [unchanged(keys.configEntry('mesh', 'mesh'), mesh)]
      throw new MeshError('invalid', `cannot delete the file-system-certificate ${name}: Guests.Certificate of the mesh entry names it`)
    }
    const named = next.guests?.certificate
    if (!named) return []
    const certificate = this.#tables.configEntry('file-system-certificate', named).value
    if (certificate) return [unchanged(keys.configEntry('file-system-certificate', named), certificate)]
    throw new MeshError(
      'invalid',
      `Guests.Certificate: there is no file-system-certificate ${JSON.stringify(named)}; write that entry first`,
    )
  }

  #checkProviders(names: readonly string[]): Compare[] {
    const providers = names.map(each => [each, this.#tables.configEntry('jwt-provider', each).value] as const)
    const missing = providers.filter(([, provider]) => provider === undefined)
    if (missing.length > 0) {
      throw new MeshError('invalid', multiError(missing.map(([each]) => `Referenced JWT Provider does not exist. Provider Name: ${each}`)))
    }
    return providers.map(([each, provider]) => unchanged(keys.configEntry('jwt-provider', each), provider))
  }

  #checkIntentions(next: ServiceIntentions, together: readonly EntryChange[]): Compare[] {
    const compare = this.#checkProviders(providersOf(next))
    if (!hasPermissions(next)) return compare
    const defaults = together.find(each => each.kind === 'service-defaults' && isSameName(each.name, next.name))
    refuseOnBytes(
      next.name,
      defaults ? this.#protocolWith(next.name, 'service-defaults', defaults.entry) : this.#tables.protocol(next.name).value,
    )
    return [
      ...compare,
      unchanged(keys.configEntry('service-defaults', next.name), this.#tables.configEntry('service-defaults', next.name).value),
      unchanged(keys.configEntry('proxy-defaults', 'global'), this.#tables.configEntry('proxy-defaults', 'global').value),
    ]
  }

  #refuseInUse(provider: string): void {
    for (const entry of this.#tables.configEntries('service-intentions').value) {
      if (!providersOf(entry).some(each => each.toLowerCase() === provider.toLowerCase())) continue
      throw new MeshError(
        'invalid',
        `cannot delete jwt provider config entry referenced by an intention. Provider name: ${provider}, intention name: ${entry.name}`,
      )
    }
    for (const entry of [...this.#tables.configEntries('api-gateway').value, ...this.#tables.configEntries('http-route').value]) {
      if (providersOfEntry(entry).some(each => each.toLowerCase() === provider.toLowerCase()))
        throw new MeshError('invalid', `cannot delete the jwt-provider ${provider}: ${entry.kind}/${entry.name} asks for its tokens`)
    }
  }

  /** The protocol of a service once `next` has replaced the entry of its kind. */
  #protocolWith(service: string, kind: 'service-defaults' | 'proxy-defaults', next: ConfigEntry | undefined): string {
    const own = kind === 'service-defaults' ? next : this.#tables.configEntry('service-defaults', service).value
    const global = kind === 'proxy-defaults' ? next : this.#tables.configEntry('proxy-defaults', 'global').value
    return protocolOf(own?.kind === 'service-defaults' ? own : undefined, global?.kind === 'proxy-defaults' ? global : undefined)
  }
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

/** A file of `isthmus apply` uses the operations of the commands, but neither revokes nor lifts. */
function ofCommand(intent: Intent): Intent | undefined {
  return currentActor()?.claimedFile ? undefined : intent
}

/** True if the entry was read from this cluster, before the last change of the stored one. */
function isOutdatedCopy({ createIndex, modifyIndex }: ConfigEntry, stored: ConfigEntry): boolean {
  return createIndex === stored.createIndex && modifyIndex > 0 && modifyIndex < stored.modifyIndex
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

function isReplaced(stored: ServiceIntentions, changes: readonly EntryChange[]): boolean {
  return changes.some(
    ({ kind, name, entry }) => kind === stored.kind && isSameName(name, stored.name) && !(entry && isSameRecord(stored, entry)),
  )
}

function hasPermissions(entry: ServiceIntentions): boolean {
  return entry.sources.some(source => source.permissions?.length)
}

function refuseOnBytes(service: string, protocol: string): void {
  if (isHttpLike(protocol)) return
  throw new MeshError(
    'invalid',
    `service ${JSON.stringify(service)} has protocol ${JSON.stringify(protocol)}, which is incompatible with L7 intentions permissions`,
    { reason: 'needs-http' },
  )
}
