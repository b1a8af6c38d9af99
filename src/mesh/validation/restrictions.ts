/**
 * Keeps a config write from removing restrictions by accident. Consul's clients drop `ExpiresAt`, `Limits` and `PeerLimits` when they read
 * an entry and write it back. So a write that omits one of these fields keeps the stored value, and only an empty value removes it.
 * The same holds for the keys in kept-keys.ts.
 * Clients older than Consul 1.17 also drop `RateLimits`, but newer clients omit it to remove it. So `RateLimits` is kept only if the
 * written entry has a `ModifyIndex`, which shows that it was read first. `VirtualPorts`, which no client of Consul knows, follows that rule too.
 */
import { type AdviceText, advised, isthmus, plainText } from '../../lib/text/advice.ts'
import type { EntrySet } from './entry-set.ts'
import { isExportedToPeer } from '../routing/exported.ts'
import { nameKey } from '../names/service-name.ts'
import { configEntryName } from './config-entry-check.ts'
import { configEntryKinds, type ConfigEntry, type ConfigEntryKind, type ExportedServices } from '../config/config-entry.ts'
import type { IntentionSource } from '../config/intention-entry.ts'
import { keptKeys } from './kept-keys.ts'
import { droppedFieldNotes } from './dropped-fields.ts'
import { quotaText } from '../config/quotas.ts'
import { exceptionText } from '../sharing/import-items.ts'
import { grantsAccess, pathText } from '../sharing/shares.ts'
import { hasExpired, withDenial, withStoredTerms } from '../sharing/share-state.ts'
import { asWritten } from '../sharing/group-expansion.ts'

/** Limited, because all warnings for an entry are sent in one HTTP header. */
const maxNotes = 5

/** Returns `given` plus the restrictions of `stored` that it omits. Both entries must be normalized. */
export function keepRestrictions(current: ConfigEntry | undefined, given: ConfigEntry): ConfigEntry {
  const stored = asWritten(current)
  const entry = keptKeys.reduce((each, kept) => withKeptKey(stored, each, kept), given)
  if (entry.kind === 'mesh') {
    const peerLimits = entry.peerLimits ?? (stored?.kind === 'mesh' ? stored.peerLimits : undefined)
    const isHidden = entry.hideTermsFromPeers ?? (stored?.kind === 'mesh' && stored.hideTermsFromPeers)
    const guests = entry.guests ?? (stored?.kind === 'mesh' ? stored.guests : undefined)
    return {
      ...entry,
      peerLimits: peerLimits?.length ? peerLimits : undefined,
      hideTermsFromPeers: isHidden || undefined,
      guests: guests?.domain ? guests : undefined,
    }
  }
  if (entry.kind === 'imported-services') {
    const { exceptions = stored?.kind === entry.kind ? stored.exceptions : undefined, ...rest } = entry
    return exceptions?.length ? { ...rest, exceptions } : rest
  }
  if (entry.kind === 'service-defaults' && stored?.kind === entry.kind && entry.modifyIndex > 0) {
    const { rateLimits = stored.rateLimits, virtualPorts = stored.virtualPorts } = entry
    return { ...entry, ...(rateLimits && { rateLimits }), ...(virtualPorts && { virtualPorts }) }
  }
  if (entry.kind !== 'service-intentions') return entry
  const before = new Map(sourcesOf(stored).map(each => [keyOf(each), each]))
  // Two sources may differ only in case. Each must then keep its own expiry and limits.
  const storedOf = (source: IntentionSource) => {
    const found = stored && before.get(keyOf(source))
    if (!found || found.name === source.name) return found
    return sourcesOf(stored).find(each => each.name === source.name && keyOf(each) === keyOf(source)) ?? found
  }
  return { ...entry, sources: entry.sources.map(each => keptSource(storedOf(each), each)) }
}

function keptSource(before: IntentionSource | undefined, source: IntentionSource): IntentionSource {
  const given = source.limits ?? before?.limits
  const limits = quotaText(given) ? given : undefined
  // An expired source must not be renewed by writing back a copy from before the expiry, nor by writing a denial and then an allow.
  if (source.expiresAt === undefined && before && hasExpired(before))
    return { ...(grantsAccess(source) || hasExpired(source) ? before : withDenial(before)), limits }
  return { ...withStoredTerms(source, before), expiresAt: (source.expiresAt ?? before?.expiresAt) || undefined, limits }
}

function withKeptKey(stored: ConfigEntry | undefined, entry: ConfigEntry, { kind, block, key }: (typeof keptKeys)[number]): ConfigEntry {
  if (kind !== entry.kind) return entry
  const { [key]: written, ...others } = blockOf(entry, block)
  const value = written ?? blockOf(stored, block)[key]
  if (value === written && value !== '') return entry
  const next = value === '' || value === undefined ? others : { ...others, [key]: value }
  return { ...entry, [block.toLowerCase()]: Object.keys(next).length > 0 ? next : undefined }
}

function blockOf(entry: ConfigEntry | undefined, block: 'Meta' | 'Config'): Record<string, unknown> {
  return (block === 'Meta' ? entry?.meta : entry?.kind === 'proxy-defaults' ? entry.config : undefined) ?? {}
}

/** The restrictions that a write keeps although it omits them, each with the value that would remove it. */
export function omittedRestrictions(stored: ConfigEntry | undefined, entry: ConfigEntry): [what: string, removal: string][] {
  return missing(keepRestrictions(stored, entry), entry)
}

/**
 * Returns warnings about the restrictions that a write keeps or removes. `entry` is undefined for a deletion. With `isComplete`, the write
 * keeps nothing that it omits.
 */
export function restrictionNotes(stored: ConfigEntry | undefined, entry: ConfigEntry | undefined, { isComplete = false } = {}): string[] {
  const omitted = entry && !isComplete ? omittedRestrictions(stored, entry) : []
  const next = entry && keepRestrictions(isComplete ? undefined : stored, entry)
  const hasDatedDenial = sourcesOf(entry).some(each => each.expiresAt && each.action === 'deny')
  return [
    ...(hasDatedDenial ? ['a denial does not end at ExpiresAt: that time applies if the caller is allowed again'] : []),
    ...omitted.map(([what, removal]) => `this write keeps ${what}; to remove that, write ${removal}`),
    ...missing(stored, next).map(([what]) => `this removes ${what}`),
    ...droppedFieldNotes(stored, next),
  ]
}

/**
 * Warns if a write renews an expired source whose export is gone. An expiry removes the export, and writing intentions, which needs other
 * permissions, does not restore it. `next` is the entry as it will be stored.
 */
export function renewalNotes(
  stored: ConfigEntry | undefined,
  next: ConfigEntry,
  exports: () => ExportedServices | undefined,
): AdviceText[] {
  if (next.kind !== 'service-intentions' || next.name === '*') return []
  const expired = new Set(sourcesOf(stored).filter(hasExpired).map(callerOf))
  return next.sources
    .filter(each => each.peer && grantsAccess(each) && expired.has(callerOf(each)) && !isExportedToPeer(exports(), next.name, each.peer))
    .slice(0, maxNotes)
    .map(each => {
      const command = isthmus`share ${next.name} --with ${callerOf(each)}`
      return advised`this renewal does not restore the export of ${next.name} to ${each.peer!}; run: ${command}`
    })
}

/** Describes how a change affects limits, expiries and protective settings, which testing individual calls would not reveal. */
export function* restrictionWarnings(before: EntrySet, after: EntrySet): Iterable<string> {
  for (const stored of (Object.keys(configEntryKinds) as ConfigEntryKind[]).flatMap(kind => before.all(kind))) {
    const name = configEntryName(stored)
    const next = after.get(stored.kind, name)
    if (asWritten(next) === asWritten(stored)) continue
    for (const text of [...restrictionChanges(stored, next), ...droppedFieldNotes(stored, next, { skipsLimits: true })])
      yield `${stored.kind}/${name}: ${text}`
    if (next) yield* renewalNotes(stored, next, () => after.exports).map(plainText)
  }
}

/**
 * Describes the limits and expiries of a stored entry that its next version removes or alters, including Consul's own limits in
 * service-defaults.
 */
function* restrictionChanges(stored: ConfigEntry, next: ConfigEntry | undefined): Iterable<string> {
  const valuesOf = (entry: ConfigEntry | undefined) =>
    new Map([...restrictionsOf(entry), ...serviceLimitsOf(entry)].map(({ what, value }) => [what, value]))
  const after = valuesOf(next)
  for (const [what, value] of valuesOf(withInherited(stored, next))) {
    if (!value || value === after.get(what)) continue
    yield after.get(what) ? `this changes ${what} from ${value} to ${after.get(what)}` : `this removes ${what} (${value})`
  }
}

/** Adds to `stored` the callers that get their own source in `next`, with the terms of the wildcard source that applied to them before. */
function withInherited(stored: ConfigEntry, next: ConfigEntry | undefined): ConfigEntry {
  if (stored.kind !== 'service-intentions') return stored
  const known = new Map(sourcesOf(stored).map(each => [callerOf(each), each]))
  const inherited = sourcesOf(next).flatMap(each => {
    const wildcard = known.get(callerOf({ ...each, name: '*' }))
    return wildcard && grantsAccess(each) && !known.has(callerOf(each)) ? { ...wildcard, name: each.name } : []
  })
  return { ...asWritten(stored), sources: [...sourcesOf(stored), ...inherited] }
}

function missing(from: ConfigEntry | undefined, other: ConfigEntry | undefined): [string, string][] {
  const present = new Set(Array.from(restrictionsOf(other), each => each.what))
  const absent = [...restrictionsOf(from)].filter(each => !present.has(each.what))
  return absent.slice(0, maxNotes).map(each => [each.what, each.removal])
}

function* restrictionsOf(entry: ConfigEntry | undefined): Iterable<{ what: string; value: string; removal: string }> {
  for (const { kind, block, key, what } of keptKeys) {
    const value = kind === entry?.kind ? (blockOf(entry, block)[key] ?? '') : ''
    if (value !== '') yield { what, value: JSON.stringify(value), removal: `${block} = { "${key}" = "" }` }
  }
  if (entry?.kind === 'mesh')
    for (const each of entry.peerLimits ?? [])
      yield { what: `the limits of the peer ${each.peer}`, value: quotaText(each), removal: 'PeerLimits = []' }
  if (entry?.kind === 'mesh' && entry.hideTermsFromPeers)
    yield { what: 'HideTermsFromPeers', value: 'true', removal: 'HideTermsFromPeers = false' }
  if (entry?.kind === 'mesh' && entry.guests?.domain) yield { what: 'Guests', value: entry.guests.domain, removal: 'Guests = {}' }
  if (entry?.kind === 'imported-services')
    for (const each of entry.exceptions ?? [])
      for (const caller of each.callers) yield { what: exceptionText(each, caller), value: 'not imported', removal: 'Exceptions = []' }
  if (entry?.kind === 'service-defaults' && entry.virtualPorts?.length)
    yield { what: 'VirtualPorts', value: '', removal: 'VirtualPorts = []' }
  const rates = entry?.kind === 'service-defaults' ? entry.rateLimits?.instanceLevel : undefined
  if (quotaText(rates) || rates?.routes?.length) yield { what: 'RateLimits', value: '', removal: 'RateLimits = {}' }
  for (const source of sourcesOf(entry)) {
    const [limits, expiry] = [quotaText(source.limits), hasExpired(source) ? 'expired' : source.expiresAt]
    if (limits) yield { what: `the limits of ${callerOf(source)}`, value: limits, removal: 'Limits = {}' }
    if (expiry) yield { what: `the expiry of ${callerOf(source)}`, value: expiry, removal: 'ExpiresAt = ""' }
  }
}

/** Lists the limits of a service-defaults entry. As in Consul, a new entry that omits these limits removes them. */
function* serviceLimitsOf(entry: ConfigEntry | undefined): Iterable<{ what: string; value: string }> {
  if (entry?.kind !== 'service-defaults') return
  const limits = entry.rateLimits?.instanceLevel
  yield { what: 'MaxInboundConnections', value: String(entry.maxInboundConnections || '') }
  yield { what: 'the rate limit', value: quotaText(limits) }
  for (const route of limits?.routes ?? []) yield { what: `the rate limit of ${pathText(route)}`, value: quotaText(route) }
}

function sourcesOf(entry: ConfigEntry | undefined): readonly IntentionSource[] {
  return entry?.kind === 'service-intentions' ? asWritten(entry).sources : []
}

/** Identifies a source. The key is JSON, because a local source may itself be named `web@east`. */
function keyOf({ name, peer = '', partition = '', samenessGroup = '' }: IntentionSource): string {
  return JSON.stringify([nameKey(name), peer, partition, nameKey(samenessGroup)])
}

function callerOf({ name, peer, partition, samenessGroup }: IntentionSource): string {
  if (samenessGroup) return `${nameKey(name)} of the sameness group ${samenessGroup}`
  return `${partition ? `${partition}/` : ''}${nameKey(name)}${peer ? `@${peer}` : ''}`
}
