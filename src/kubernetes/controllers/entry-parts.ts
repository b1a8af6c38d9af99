/**
 * Writes custom resources into config entries that commands and other resources also write. A part is the set of items (intention sources,
 * exports and so on) that one resource defines in one entry. All parts of a resource change in one transaction, unless they
 * are too large for one (see `changeClaimed`).
 */
import { storedEntriesOf } from '../../agent/state/catalog/entries/changed-tables.ts'
import { shareCall } from '../../mesh/access/revoked-shares.ts'
import { memberCaller } from '../../mesh/apply/history.ts'
import { type Call, type Calls, covers } from '../../mesh/revocation/revocation.ts'
import { staysClosedNotes } from '../../mesh/access/revocation-text.ts'
import { WrittenAccess } from '../../mesh/access/written-access.ts'
import { serviceOfMember } from '../../mesh/sharing/share-members.ts'
import { changeView, type ChangeView, type EntryChange } from '../../agent/state/catalog/entries/change-view.ts'
import { MeshError } from '../../lib/errors.ts'
import { compareText } from '../../lib/collections/order.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { claimedChanges, claimsOf, kubectlName, resourcesOfItem, sourceMeta } from '../../mesh/sharing/claims.ts'
import { ServiceDefaults } from '../../mesh/config/config-entry.ts'
import { hasItems, itemsOf, itemText, peerOfItem, type Item, type ItemEntry } from '../../mesh/sharing/entry-items.ts'
import type { IntentionSource, ServiceIntentions } from '../../mesh/config/intention-entry.ts'
import { deniedIfExpired, grantsAccess, isCaller } from '../../mesh/sharing/shares.ts'
import { protocolOf } from '../../mesh/config/protocol.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import { membersOnlyIn, type SamenessGroup } from '../../mesh/config/sameness-group.ts'
import { plainText } from '../../lib/text/advice.ts'
import { asWritten, groupsNamedBy } from '../../mesh/sharing/group-expansion.ts'
import { keyOf, type CustomResource } from '../api/objects.ts'
import { type ResourceKind, entryKinds, sharingKinds } from '../resources/kinds.ts'
import { mergePart, type Part, type Writer } from '../resources/merge.ts'
import { isOperators, resourcesOf } from '../resources/status.ts'
import { PeerRules, restricts } from './peer-rules.ts'
import type { ResourceScope } from './enforcement.ts'
import { expiryOf, hasExpired } from '../../mesh/sharing/share-state.ts'
import { writeEntries } from './access-events.ts'

/** The input of a `Plan`. A plan is computed again after a write conflict, so it must read config entries from `view`. */
export interface Planning {
  view: ChangeView
  rules: PeerRules
  /** True if all items of the part would be in effect. */
  fits: (part: Part) => boolean
}

/** Computes the parts of a resource. `problems` explains anything that the resource requests but the parts leave out. */
export type Plan = (planning: Planning) => { parts: Part[]; problems?: string[] }

type Place = Pick<Part, 'kind' | 'name'>
const placeKey = ({ kind, name }: Place) => `${kind}/${nameKey(name)}`
const idOf = (kind: ResourceKind, resource: CustomResource) => `${kind.kind.toLowerCase()}/${keyOf(resource)}`

/** Create a new instance for each reconciliation pass, because the constructor reads the resources and their claims once. */
export class EntryParts {
  readonly #scope: ResourceScope
  /** The rank of each existing resource, by its id. In a conflict, the resource with the lowest rank wins. */
  readonly #ranks: Map<string, number>
  /** The entries in which each resource has items. */
  readonly #places = new Map<string, Place[]>()

  constructor(scope: ResourceScope, kinds: readonly ResourceKind[]) {
    this.#scope = scope
    const all = kinds.flatMap(kind =>
      resourcesOf(scope, kind).map(each => ({ id: idOf(kind, each), tier: isOperators(scope, each) ? '0' : '1' })),
    )
    this.#ranks = new Map(all.sort((a, b) => compareText(a.tier, b.tier)).map(({ id }, rank) => [id, rank]))
    for (const entry of scope.parts.tables.configEntries().value.filter(hasItems)) {
      for (const id of new Set(Object.values(claimsOf(entry)).flatMap(each => each.by)))
        this.#places.set(id, [...(this.#places.get(id) ?? []), { kind: entry.kind, name: entry.name }])
    }
  }

  /**
   * Writes the resource's parts and resolves with notes for its status. Rejects if some part has no effect. If `define` rejects, the items
   * that the resource wrote earlier stay stored, as far as they are still permitted.
   */
  async apply(kind: ResourceKind, resource: CustomResource, define: () => Promise<Plan>, onWritten?: () => void): Promise<string[]> {
    const id = idOf(kind, resource)
    const { problems, notes } = await define()
      .then(plan => this.#write(id, plan, operationsOf(id)[0]))
      .catch(async (error: unknown) => {
        await this.#write(id, ({ view }) => ({ parts: this.#heldParts(id, view) }), operationsOf(id)[1])
        throw error
      })
    onWritten?.()
    if (problems.length > 0) throw new MeshError('permission-denied', [...new Set(problems)].join('; '))
    return notes
  }

  /** Removes the items of resources that no longer exist. Returns the errors. */
  async collect(): Promise<unknown[]> {
    const errors: unknown[] = []
    for (const id of this.#places.keys())
      if (!this.#ranks.has(id))
        await this.#write(id, () => ({ parts: [] }), operationsOf(id)[1]).catch((error: unknown) => errors.push(error))
    return errors
  }

  /** Returns the changes that withdraw the resources' sources for a sameness group, where they are not permitted for a new member. */
  changesForGroup(next: SamenessGroup): EntryChange[] {
    const { tables } = this.#scope.parts
    if (membersOnlyIn(next, tables.configEntry(next.kind, next.name).value, tables.partitionName).length === 0) return []
    const view = changeView(tables, undefined, next)
    const namesGroup = ({ kind, name }: Place) =>
      kind === 'service-intentions' && groupsNamedBy(view.entry(kind, name)!).includes(next.name)
    return [...this.#places].flatMap(([id, places]) =>
      id.startsWith('serviceintentions/') && places.some(namesGroup)
        ? this.#merge(id, () => ({ parts: this.#heldParts(id, view) }), view).changes
        : [],
    )
  }

  #heldParts(id: string, view: ChangeView): Part[] {
    return (this.#places.get(id) ?? []).map(({ kind, name }) => {
      const entry = view.entry(kind, name)
      return { kind, name, items: itemsOf(entry).filter(item => resourcesOfItem(entry, item).includes(id)) }
    })
  }

  async #write(id: string, plan: Plan, operation: string): Promise<{ problems: string[]; notes: string[] }> {
    const { tables, configEntries } = this.#scope.parts
    let outcome = this.#merge(id, plan, changeView(tables))
    const write = () => configEntries.items.changeClaimed(view => (outcome = this.#merge(id, plan, view)).changes)
    const kind = [...entryKinds, ...sharingKinds].find(each => id.startsWith(`${each.kind.toLowerCase()}/`))!
    if (outcome.changes.length > 0) await writeEntries(this.#scope, kind, id.slice(id.indexOf('/') + 1), operation, write)
    const revoked = this.#revokedNotes(outcome.parts)
    return { problems: [...outcome.problems, ...revoked.problems], notes: [...outcome.notes, ...revoked.notes] }
  }

  /**
   * Names the revoked calls that a resource's own items allow. An item for that very call has no effect, which is a problem. A wildcard or a
   * sameness group still applies to the other callers, so it gets only a note.
   */
  #revokedNotes(parts: readonly Part[]): { problems: string[]; notes: string[] } {
    const { tables } = this.#scope.parts
    const revocations = tables.revocations().value
    if (revocations.all.length === 0) return { problems: [], notes: [] }
    const access = new WrittenAccess(storedEntriesOf(tables, this.#scope.cluster.agent.config.datacenter))
    const [named, covered]: [Call[], Call[]] = [[], []]
    for (const part of parts) {
      const granted = part.items.flatMap(item => callsOfItem(item, part.name, changeView(tables)))
      for (const call of access.revokedGrants(revocations, [part])) {
        const own = granted.filter(each => covers(each, call))
        if (own.length > 0) (own.some(each => covers(call, each)) ? named : covered).push(call)
      }
    }
    const textsOf = (calls: readonly Call[]) => staysClosedNotes(calls, revocations, tables.partitionName).map(plainText)
    return { problems: textsOf(named), notes: textsOf(covered) }
  }

  #merge(id: string, plan: Plan, view: ChangeView) {
    const namespace = id.split('/')[1]!
    const rank = (each: string) => this.#ranks.get(each) ?? Infinity
    const isOfOperator = namespace === this.#scope.cluster.settings.namespace
    const writer: Writer = { id, namespace, isOperators: isOfOperator, outranks: other => rank(id) < rank(other) }
    const rules = new PeerRules(this.#scope, writer, view)
    const merge = (part: Part) => {
      const refusals = part.items.map(item => rules.refusal(part, item))
      const stored = view.entry(part.kind, part.name)
      const items = part.items.flatMap((item, at) => (refusals[at] === undefined ? item : (denialFor(item, stored, id) ?? [])))
      const merged = mergePart(stored, { ...part, items }, writer, {
        carrier: this.#carrier(part),
        isByExport: item => rules.isByExport(part, item),
      })
      const changes = merged.entry === stored ? [] : [{ kind: part.kind, name: part.name, entry: merged.entry }]
      return { changes, notes: merged.notes, problems: [...refusals.flatMap(each => each ?? []), ...merged.conflicts] }
    }
    const { parts, problems = [] } = plan({ view, rules, fits: part => merge(part).problems.length === 0 })
    const byPlace = new Map<string, Part>((this.#places.get(id) ?? []).map(place => [placeKey(place), { ...place, items: [] }]))
    for (const part of parts)
      byPlace.set(placeKey(part), { ...part, items: [...(byPlace.get(placeKey(part))?.items ?? []), ...part.items] })
    const merged = [...byPlace.values()].map(merge)
    return {
      parts,
      changes: merged.flatMap(each => each.changes),
      notes: [...new Set(merged.flatMap(each => each.notes))],
      problems: [...problems, ...merged.flatMap(each => each.problems)],
    }
  }

  /**
   * Returns the settings for a service-defaults entry that exists only to hold a Host header. They repeat the protocol of proxy-defaults, so
   * that the entry does not change the service's protocol.
   */
  #carrier({ kind, name }: Place): object | undefined {
    if (kind !== 'service-defaults') return undefined
    const { tables, configEntries } = this.#scope.parts
    const protocol = protocolOf(undefined, tables.configEntry('proxy-defaults', 'global').value)
    const [settings] = itemsOf(configEntries.validated(ServiceDefaults.parse({ kind, name, protocol })))
    return settings?.type === 'settings' ? settings.fields : undefined
  }
}

/** Returns the calls that an item of the entry `name` grants. The peer `*` stands for the members of a sameness group. */
function callsOfItem(item: Item, name: string, view: ChangeView): Calls[] {
  if (item.type === 'import') return item.caller ? [{ service: nameKey(item.service), peer: name, caller: item.caller }] : []
  if (item.type === 'export')
    return item.peer && serviceOfMember(view, item.service) ? [shareCall(item.service, { name: memberCaller, peer: item.peer })] : []
  if (item.type !== 'source' || !grantsAccess(item.source)) return []
  return [{ ...shareCall(name, item.source), ...(item.source.samenessGroup && { peer: '*' }) }]
}

/**
 * Returns the denial that replaces a refused source of a sameness group, if the resource has stored that source and it restricts its caller.
 * One new member is enough for the refusal, and without the source, a wildcard or the default policy could admit the others' callers fully.
 */
function denialFor(item: Item, stored: ItemEntry | undefined, id: string): Item | undefined {
  if (item.type !== 'source' || !item.source.samenessGroup || !resourcesOfItem(stored, item).includes(id)) return undefined
  const { name, samenessGroup, precedence, type } = item.source
  return restricts(item.source) ? { type: 'source', source: { name, samenessGroup, precedence, type, action: 'deny' } } : undefined
}

/** Returns the operation names that the audit log records for a write and for a removal. */
function operationsOf(id: string): [string, string] {
  const kind = id.split('/')[0]!
  return kind === 'share' || kind === 'import' ? [kind, `un${kind}`] : ['config write', 'config delete']
}

/**
 * Returns the intention source, or a denial in its place if it has expired. Once the stored entry shows the source as expired, it stays
 * expired, even if the clock is set back.
 */
export function withExpiry(source: IntentionSource, stored: ServiceIntentions | undefined): IntentionSource {
  const { name, peer = '', samenessGroup, expiresAt } = source
  const isSame = (each: IntentionSource) =>
    samenessGroup ? each.samenessGroup === samenessGroup && isSameName(each.name, name) : isCaller(each, { name, peer })
  const isRecorded = asWritten(stored)?.sources.some(each => hasExpired(each) && isSame(each) && expiryOf(each) === expiresAt)
  return deniedIfExpired(source, isRecorded ? Infinity : Date.now())
}

/** Returns the `Meta` that marks a config entry as defined by a Kubernetes resource. */
export const resourceMeta = (source: string) => ({ 'external-source': 'kubernetes', [sourceMeta]: source })

/**
 * Throws if an API client changes an item that a resource defines, because the controller would undo the change. `overridden` lists the
 * peers whose shares the change suspends; items for those peers may change.
 */
export function refuseUndone(current: ItemEntry, next: ItemEntry | undefined, overridden: readonly string[]): void {
  const isMark = (item: Item) => item.type === 'meta' && Object.hasOwn(resourceMeta(''), item.name)
  const isDenial = (item: Item) => item.type === 'source' && !grantsAccess(item.source)
  for (const { item, claim, isRemoved } of claimedChanges(current, next)) {
    const peer = peerOfItem(item)
    if (claim.by.length === 0 || isMark(item) || overridden.includes(peer ?? '')) continue
    // Removing the last source deletes the whole intentions entry. Allow that, even if a resource defines the entry's JWT requirement.
    if (item.type === 'settings' && current.kind === 'service-intentions' && !next) continue
    if (claim.isOfCommand && (!isRemoved || isDenial(item))) continue
    const override = peer && !isDenial(item) ? `, or override all resources with: isthmus unshare --peer ${shellWord(peer)}` : ''
    throw new MeshError(
      'conflict',
      `Kubernetes manages ${itemText(item)} in ${current.kind}/${current.name}; run: kubectl edit ${kubectlName(claim.by[0]!)}${override}`,
    )
  }
}
