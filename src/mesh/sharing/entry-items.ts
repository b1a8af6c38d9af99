/** Splits a config entry into the items that commands and Kubernetes resources write independently, and joins them again. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { nameKey } from '../names/service-name.ts'
import { configEntryKinds, type ConfigEntry, type EntryOf } from '../config/config-entry.ts'
import type { ImportedService, ImportedServices } from '../config/imported-services.ts'
import type { IntentionSource } from '../config/intention-entry.ts'
import type { ServiceResolver } from '../config/routing-entry.ts'
import { exceptionText } from './import-items.ts'
import { isMemberSubset } from './share-members.ts'
import { asWritten } from './group-expansion.ts'

/** The kinds that the `share` and `import` commands write. An entry of any other kind has a single writer. */
const itemKinds = ['exported-services', 'imported-services', 'service-defaults', 'service-intentions', 'service-resolver'] as const
export type ItemKind = (typeof itemKinds)[number]
export type ItemEntry = EntryOf<ItemKind>

export type Item =
  /** All fields that are not items of their own. */
  | { type: 'settings'; fields: object }
  | { type: 'meta'; name: string; value: string }
  | { type: 'source'; source: IntentionSource }
  | { type: 'export'; service: string; peer?: string | undefined; partition?: string | undefined; samenessGroup?: string | undefined }
  | { type: 'member'; name: string; subset: NonNullable<ServiceResolver['subsets']>[string] }
  | { type: 'import'; service: string; caller?: string; host?: string; origin?: string; isForAllPeers?: true }
  | { type: 'exception'; service: string; caller: string; peer: string }
type ImportItem = Extract<Item, { type: 'import' }>

export function isItemKind(kind: string): kind is ItemKind {
  return (itemKinds as readonly string[]).includes(kind)
}

export function hasItems(entry: ConfigEntry): entry is ItemEntry {
  return isItemKind(entry.kind)
}

/** Identifies an item within its entry. These keys are stored. */
export function itemKey(item: Item): string {
  const parts = (...all: (string | undefined)[]) => [item.type, ...all.map(each => encodeURIComponent(each ?? ''))].join('/')
  if (item.type === 'source' || item.type === 'export') {
    const { peer, partition, samenessGroup } = item.type === 'source' ? item.source : item
    const name = item.type === 'source' ? item.source.name : nameKey(item.service)
    return parts(name, peer, partition, ...(samenessGroup ? [nameKey(samenessGroup)] : []))
  }
  if (item.type === 'exception') return parts(nameKey(item.service), item.caller, item.peer)
  if (item.type === 'import') {
    // The keys that format 8 has stored end after the host.
    const further = item.origin || item.isForAllPeers ? [item.origin, item.isForAllPeers && 'all-peers'] : []
    return parts(nameKey(item.service), item.caller, item.host, ...further)
  }
  return item.type === 'settings' ? parts() : parts(item.name)
}

export function itemText(item: Item): string {
  if (item.type === 'source' && item.source.samenessGroup)
    return `the intention for ${item.source.name} of the sameness group ${item.source.samenessGroup}`
  if (item.type === 'source') return `the intention for ${item.source.name}${item.source.peer ? `@${item.source.peer}` : ''}`
  if (item.type === 'export')
    return `the export of ${item.service} to ${item.peer || item.partition || `the sameness group ${item.samenessGroup}`}`
  if (item.type === 'exception') return exceptionText({ name: item.service, peer: item.peer }, item.caller)
  if (item.type === 'import' && item.origin) return `the origin ${item.origin} of ${item.service}`
  if (item.type === 'import') return item.host ? `the host ${item.host}` : `the import of ${item.service} for ${item.caller ?? 'no caller'}`
  if (item.type === 'settings') return 'the settings'
  return item.type === 'member' ? `the member ${item.name}` : `Meta.${item.name}`
}

/** The peer that an export or an intention is for. */
export function peerOfItem(item: Item): string | undefined {
  const peer = item.type === 'source' ? item.source.peer : item.type === 'export' ? item.peer : undefined
  return peer ? nameKey(peer) : undefined
}

export function itemsOf(entry: ItemEntry | undefined): Item[] {
  if (entry === undefined) return []
  const { items, fields } = split(asWritten(entry))
  // A service-defaults or imported-services entry has an effect even without any field, so it always has a settings item.
  const isImplied = !['service-defaults', 'imported-services'].includes(entry.kind) && isSameJson(fields, split(empty(entry)).fields)
  const meta = Object.entries(entry.meta ?? {}).map(([name, value]): Item => ({ type: 'meta', name, value }))
  return [...(isImplied ? [] : [{ type: 'settings', fields } as const]), ...meta, ...items]
}

function empty({ kind, name }: Pick<ItemEntry, 'kind' | 'name'>): ItemEntry {
  return configEntryKinds[kind].parse({ kind, name })
}

function split(entry: ItemEntry): { items: Item[]; fields: object } {
  const common = new Set([
    'kind',
    'name',
    'meta',
    'claims',
    'createIndex',
    'modifyIndex',
    'sources',
    'services',
    'allPeers',
    'exceptions',
    'earlierExports',
  ])
  const fields = Object.fromEntries(Object.entries(entry).filter(([name]) => !common.has(name)))
  if (entry.kind === 'service-defaults') return { fields, items: [] }
  if (entry.kind === 'service-intentions') return { fields, items: entry.sources.map(source => ({ type: 'source', source })) }
  if (entry.kind === 'exported-services') {
    const items = entry.services.flatMap(({ name: service, consumers }) =>
      consumers.map(({ peer, partition, samenessGroup }): Item => ({ type: 'export', service, peer, partition, samenessGroup })),
    )
    return { fields, items }
  }
  if (entry.kind === 'imported-services') return { fields, items: importItems(entry) }
  const subsets = Object.entries(entry.subsets ?? {})
  const others = subsets.filter(each => !isMemberSubset(...each))
  return {
    fields: { ...fields, subsets: others.length > 0 ? Object.fromEntries(others) : undefined },
    items: subsets.filter(each => isMemberSubset(...each)).map(([name, subset]) => ({ type: 'member', name, subset })),
  }
}

function importItems({ services, allPeers = [], exceptions = [] }: ImportedServices): Item[] {
  const itemsOfService = ({ name: service, callers, hosts = [], allowedOrigins = [] }: ImportedService): ImportItem[] => {
    const parts = [...callers.map(caller => ({ caller })), ...hosts.map(host => ({ host })), ...allowedOrigins.map(origin => ({ origin }))]
    return (parts.length > 0 ? parts : [{}]).map(part => Object.assign({ type: 'import', service } as const, part))
  }
  return [
    ...services.flatMap(itemsOfService),
    ...allPeers.flatMap(itemsOfService).map(item => Object.assign(item, { isForAllPeers: true } as const)),
    ...exceptions.flatMap(({ name: service, peer, callers }) =>
      callers.map((caller): Item => ({ type: 'exception', service, caller, peer })),
    ),
  ]
}

function importsOfItems(items: readonly ImportItem[]): ImportedService[] {
  return byService(items).map(rows => ({
    name: rows[0]!.service,
    callers: rows.flatMap(each => each.caller ?? []),
    hosts: rows.flatMap(each => each.host ?? []),
    allowedOrigins: rows.flatMap(each => each.origin ?? []),
  }))
}

/** Joins items into an entry. Returns undefined if there are no items, or no sources for a service-intentions entry. */
export function entryOfItems(kind: ItemKind, name: string, items: readonly Item[]): ItemEntry | undefined {
  if (items.length === 0) return undefined
  const of = <T extends Item['type']>(type: T) => items.filter((each): each is Extract<Item, { type: T }> => each.type === type)
  const meta = of('meta').length > 0 ? Object.fromEntries(of('meta').map(each => [each.name, each.value])) : undefined
  const entry: ItemEntry = { ...empty({ kind, name }), ...of('settings')[0]?.fields, meta }
  if (entry.kind === 'service-intentions')
    return of('source').length > 0 ? { ...entry, sources: of('source').map(each => each.source) } : undefined
  if (entry.kind === 'exported-services') {
    const services = byService(of('export')).map(rows => ({
      name: rows[0]!.service,
      consumers: rows.map(({ peer, partition, samenessGroup }) => ({ peer, partition, samenessGroup })),
    }))
    return { ...entry, services }
  }
  if (entry.kind === 'imported-services') {
    const exceptions = [...Map.groupBy(of('exception'), each => each.peer)].flatMap(([peer, items]) =>
      byService(items).map(rows => ({ peer, name: rows[0]!.service, callers: rows.map(each => each.caller) })),
    )
    return {
      ...entry,
      services: importsOfItems(of('import').filter(each => !each.isForAllPeers)),
      allPeers: importsOfItems(of('import').filter(each => each.isForAllPeers)),
      ...(exceptions.length > 0 && { exceptions }),
    }
  }
  if (entry.kind === 'service-defaults' || of('member').length === 0) return entry
  return { ...entry, subsets: { ...entry.subsets, ...Object.fromEntries(of('member').map(each => [each.name, each.subset])) } }
}

function byService<T extends { service: string }>(items: readonly T[]): T[][] {
  const groups = new Map<string, T[]>()
  for (const item of items) groups.set(nameKey(item.service), [...(groups.get(nameKey(item.service)) ?? []), item])
  return [...groups.values()]
}
