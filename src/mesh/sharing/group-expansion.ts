/**
 * Replaces the sameness groups in exports and intentions by their members. The tables and `EntrySet` return only expanded entries, so that
 * the authorizer, proxies, reports and peers see only peers and partitions. The store and the config API have the written form.
 *
 * An expanded entry remembers its written form, also in a copy that a spread has made. Code may therefore edit the named items of an
 * expanded entry, and `asWritten` turns the result back into an entry to store. Edits of derived items are lost.
 */
import type { ConfigEntry, ConfigEntryKind, EntryOf, ExportedServices } from '../config/config-entry.ts'
import { expiryMsOf, type IntentionSource, type ServiceIntentions } from '../config/intention-entry.ts'
import { precedenceOf } from '../config/intention.ts'
import { type GroupMember, memberKey, membersOfGroup, type SamenessGroup } from '../config/sameness-group.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { hasExpired, isStrictDenial, type StoredSource } from './share-state.ts'

/** The entries that an expansion depends on. `get` may return written or expanded entries. */
export interface GroupContext {
  partition: string
  get: <K extends Extract<ConfigEntryKind, 'sameness-group' | 'service-intentions'>>(kind: K, name: string) => EntryOf<K> | undefined
}

type Expandable = ServiceIntentions | ExportedServices
type Consumer = ExportedServices['services'][number]['consumers'][number]

const writtenForm = Symbol('written form')
type Expanded<E> = E & { [writtenForm]?: E }

/** Returns the group that an intention source or the consumer of an export is derived from, or undefined if the entry names it. */
export function groupOf(item: object): string | undefined {
  return 'viaGroup' in item ? (item.viaGroup as string) : undefined
}

export const groupReferringKinds = ['exported-services', 'service-intentions', 'service-resolver'] as const

const namedGroups = new WeakMap<ConfigEntry, readonly string[]>()

/** Returns the groups that an entry names, in lower case. */
export function groupsNamedBy(given: ConfigEntry): readonly string[] {
  const entry = asWritten<ConfigEntry | undefined>(given)
  if (!entry) return []
  if (!namedGroups.has(entry))
    namedGroups.set(entry, [...new Set(referencesIn(entry).flatMap(each => (each?.samenessGroup ? nameKey(each.samenessGroup) : [])))])
  return namedGroups.get(entry)!
}

function referencesIn(entry: ConfigEntry): readonly ({ samenessGroup?: string | undefined } | undefined)[] {
  if (entry.kind === 'service-intentions') return entry.sources
  if (entry.kind === 'exported-services') return entry.services.flatMap(each => each.consumers)
  return entry.kind === 'service-resolver' ? [entry.redirect, ...Object.values(entry.failover ?? {})] : []
}

/** The last expansion of each written entry, with the entries that it was computed from. */
const expansions = new WeakMap<Expandable, { inputs: unknown[]; entry: Expandable }>()

/** Returns the entry itself if it names no group. Resolvers are expanded when their discovery chain is compiled. */
export function expanded<E extends ConfigEntry | undefined>(given: E, { partition, get }: GroupContext): E {
  if (given?.kind !== 'service-intentions' && given?.kind !== 'exported-services') return given
  const entry = asWritten<Expandable | undefined>(given)
  const names = entry ? groupsNamedBy(entry) : []
  if (!entry || names.length === 0) return entry as E
  const groups = new Map(names.map(name => [name, get('sameness-group', name)]))
  const wildcard = entry.kind === 'service-intentions' && entry.name !== '*' ? asWritten(get('service-intentions', '*')) : undefined
  const inputs = [wildcard, ...groups.values()]
  const known = expansions.get(entry)
  if (known?.inputs.every((each, i) => each === inputs[i])) return known.entry as E
  const groupNamed = (name: string) => groups.get(nameKey(name))
  const made: Expanded<Expandable> =
    entry.kind === 'service-intentions'
      ? { ...entry, sources: expandedSources(entry, wildcard, name => membersOfGroup(groupNamed(name), partition)) }
      : { ...entry, services: expandedRows(entry, name => consumersOf(groupNamed(name), partition)) }
  made[writtenForm] = entry
  expansions.set(entry, { inputs, entry: made })
  unedited.add(made)
  return made as E
}

const unedited = new WeakSet<Expandable>()

const bases = new WeakMap<ConfigEntry, Expandable | undefined>()

/** Records that revocations have turned `base` into `derived`. Unlike an expanded entry, a derived one must not be edited and stored. */
export function derivedFrom<E extends Expandable>(base: E | undefined, derived: E): E {
  bases.set(derived, base)
  return derived
}

/**
 * Returns the form in which an entry is stored: with the groups that it names, and without what was derived from groups and revocations.
 * Returns undefined for intentions that consist only of derived denials. The tables return those by name, but never in a list.
 */
export function asWritten<E extends ConfigEntry | undefined>(given: E): E {
  if (given && bases.has(given)) return asWritten(bases.get(given)) as E
  if (given === undefined || !(writtenForm in given)) return given
  const { [writtenForm]: written, ...entry } = given as Expanded<Expandable>
  if (unedited.has(given as Expandable)) return written as E
  if (entry.kind === 'service-intentions') {
    const before = (written as ServiceIntentions).sources
    return { ...entry, sources: withGroupItems(entry.sources, before) } as E
  }
  return { ...entry, services: writtenRows(entry.services, (written as ExportedServices).services) } as E
}

/** Returns the named items of `edited`, with the groups of `written` at their former positions. */
function withGroupItems<T extends IntentionSource | Consumer>(edited: readonly T[], written: readonly T[]): T[] {
  const items = edited.filter(each => groupOf(each) === undefined)
  for (const [at, item] of written.entries()) if (item.samenessGroup) items.splice(at, 0, item)
  return items
}

function writtenRows(edited: ExportedServices['services'], written: ExportedServices['services']): ExportedServices['services'] {
  const unused = [...edited]
  const rows = written.map(row => {
    const at = unused.findIndex(each => each.name === row.name)
    return { ...row, consumers: withGroupItems(at < 0 ? [] : unused.splice(at, 1)[0]!.consumers, row.consumers) }
  })
  return [...rows, ...unused].filter(row => row.consumers.length > 0)
}

function expandedRows(entry: ExportedServices, consumersOfGroup: (name: string) => Consumer[]): ExportedServices['services'] {
  return entry.services.map(row => {
    if (!row.consumers.some(each => each.samenessGroup)) return row
    const named = row.consumers.filter(each => !each.samenessGroup)
    const derived = row.consumers.flatMap(each => (each.samenessGroup ? consumersOfGroup(each.samenessGroup) : []))
    const seen = new Set(named.map(memberKey))
    const consumers = [...named, ...derived.filter(each => !seen.has(memberKey(each)) && seen.add(memberKey(each)))]
    return { ...row, consumers }
  })
}

const groupConsumers = new WeakMap<SamenessGroup, Consumer[]>()

/** The local partition needs no export. All rows have the same objects. */
function consumersOf(group: SamenessGroup | undefined, partition: string): Consumer[] {
  if (group === undefined) return []
  if (!groupConsumers.has(group)) {
    const others = membersOfGroup(group, partition).filter(each => memberKey(each) !== '')
    groupConsumers.set(
      group,
      others.map(each => ({ ...each, viaGroup: group.name })),
    )
  }
  return groupConsumers.get(group)!
}

/** The derived sources follow the named ones, member by member, so that a change of one member alters one stretch of the list. */
function expandedSources(
  entry: ServiceIntentions,
  wildcard: ServiceIntentions | undefined,
  members: (group: string) => readonly GroupMember[],
): IntentionSource[] {
  const byMember = new Map<string, StoredSource[]>()
  for (const source of entry.sources)
    for (const member of source.samenessGroup ? members(source.samenessGroup) : [])
      byMember.set(memberKey(member), [...(byMember.get(memberKey(member)) ?? []), derivedSource(source, member)])
  const [own, ofWildcard] = [entry, wildcard].map(each => Map.groupBy(namedSources(each), memberKey)) as [SourcesByMember, SourcesByMember]
  const derived = [...byMember].flatMap(([key, sources]) =>
    applicable(sources, { service: entry.name, own: own.get(key) ?? [], ofWildcard: ofWildcard.get(key) ?? [] }),
  )
  return [...namedSources(entry), ...derived]
}

type SourcesByMember = Map<string, IntentionSource[]>

function namedSources(entry: ServiceIntentions | undefined): IntentionSource[] {
  return entry?.sources.filter(each => !each.samenessGroup) ?? []
}

/** A source keeps its object for each member, so that the caches of compiled sources recognize the unchanged members. */
const derivedSources = new WeakMap<IntentionSource, Map<string, StoredSource>>()

function derivedSource(source: IntentionSource, member: GroupMember): StoredSource {
  if (!derivedSources.has(source)) derivedSources.set(source, new Map())
  const known = derivedSources.get(source)!
  if (!known.has(memberKey(member))) {
    const { samenessGroup: viaGroup, ...terms } = source
    known.set(memberKey(member), { ...terms, ...member, viaGroup })
  }
  return known.get(memberKey(member))!
}

/** The sources that name one member itself: those of the service's entry, and those of the entry for all services. */
interface Named {
  service: string
  own: readonly IntentionSource[]
  ofWildcard: readonly IntentionSource[]
}

/**
 * Resolves the conflicts between the sources of one member. A named source beats a derived one for the same caller. A caller for which
 * the named sources end in a strict denial stays denied, although a derived source may have a higher precedence.
 */
function applicable(derived: readonly StoredSource[], { service, own, ofWildcard }: Named): StoredSource[] {
  const isNamed = (name: string) => own.some(each => each.name === name)
  const sources = [...Map.groupBy(derived, each => each.name)].flatMap(([name, rivals]) => (isNamed(name) ? [] : strictest(rivals)))
  if (![...own, ...ofWildcard].some(isStrictDenial)) return sources
  const isDenied = (name: string) => {
    const matching = [own, ofWildcard].flatMap(list =>
      [name, '*'].map(caller => list.filter(each => each.name === caller || (isSameName(each.name, caller) && each.action === 'deny'))),
    )
    return matching.find(each => each.length > 0)?.some(isStrictDenial) ?? false
  }
  // A derived `*` also covers the callers that only the entry for all services names, and they may differ from `*` in being denied.
  const forAll = sources.find(each => each.name === '*')
  const covered = ofWildcard
    .filter(({ name }) => forAll && !isNamed(name) && !sources.some(each => each.name === name) && isDenied(name) !== isDenied('*'))
    .map(({ name }) => ({ ...forAll!, name, precedence: precedenceOf(name, service) }))
  return [...covered, ...sources].map(each => (isDenied(each.name) ? asDenial(each) : each))
}

function asDenial({ name, peer, partition, precedence, type, viaGroup }: StoredSource): StoredSource {
  return { name, peer, partition, precedence, type, viaGroup, action: 'deny', ignoresAudit: true }
}

/**
 * Combines the sources that several groups have for one caller. A denial wins, and L7 permissions beat a plain allow. The denying
 * permissions, the first expiry and the first quota of the others apply too.
 */
function strictest(rivals: readonly StoredSource[]): StoredSource {
  const rank = (each: StoredSource) => (hasExpired(each) ? 0 : each.action === 'deny' ? 1 : each.permissions?.length ? 2 : 3)
  const [first, ...others] = rivals.toSorted((a, b) => rank(a) - rank(b)) as [StoredSource, ...StoredSource[]]
  if (others.length === 0 || hasExpired(first)) return first
  const denying = others.flatMap(each => each.permissions?.filter(permission => permission.action === 'deny') ?? [])
  return {
    ...first,
    permissions: first.permissions && [...denying, ...first.permissions],
    expiresAt: rivals.reduce((one, other) => (expiryMsOf(other) < expiryMsOf(one) ? other : one)).expiresAt,
    limits: [first, ...others].find(each => each.limits)?.limits,
  }
}
