/**
 * Collects the intention sources that apply to one service, from its service-intentions entry and the `*` entry, by descending precedence.
 * The result is sent to sidecars, and used by tests of intentions.
 */
import { BlockCache } from '../../lib/collections/block-cache.ts'
import type { IntentionSource, Permission, ServiceIntentions } from '../config/intention-entry.ts'
import { precedenceOf } from '../config/intention.ts'
import { names } from '../snapshot/resource-names.ts'
import type { Intentions } from '../snapshot/snapshot.ts'
import { plainHeaderMatch } from '../match/header-match.ts'
import { hasExpired, isStrictDenial, type StoredSource } from '../sharing/share-state.ts'
import { groupAsPeer } from '../config/sameness-group.ts'

type Source = Intentions['sources'][number]
type EntrySettings = Pick<ServiceIntentions, 'name' | 'jwt'> & { isAudited: boolean }

/** Key in an entry's Meta that enables audit mode: denied requests are counted, logged and allowed. */
export const auditMeta = 'isthmus-audit'

/** The warning that operators see wherever they write or list an entry in audit mode. */
export function auditNote(service: string): string {
  return `the intentions of ${service} are in audit mode: every caller that they deny gets through, even where the default is to deny, unless its share was revoked or has expired, and unlisted callers are authorized as usual`
}

/** An entry is replaced and never modified, so it is compiled once for all sidecars. */
const compiled = new WeakMap<ServiceIntentions, { wildcard: ServiceIntentions | undefined; intentions: Intentions }>()
const blocks = new BlockCache((sources: IntentionSource[], entry: EntrySettings) => sources.map(each => sourceOf(each, entry)))

/** The caller must not modify the result. */
export function compileSources(entryOf: (name: string) => ServiceIntentions | undefined, service: string): Intentions {
  const [own, wildcard] = [entryOf(service), entryOf('*')]
  const known = own && compiled.get(own)
  if (known && known.wildcard === wildcard) return known.intentions
  const sources = ([] as Source[]).concat(...blocksOf(own), ...blocksOf(wildcard))
  const intentions = { sources: sources.sort((a, b) => b.precedence - a.precedence) }
  if (own) compiled.set(own, { wildcard, intentions })
  return intentions
}

function blocksOf(entry: ServiceIntentions | undefined): Source[][] {
  return entry ? blocks.of(entry.sources, settingsOf(entry)) : []
}

/** Compiles some of an entry's sources, without caching them. */
export function sourcesOf(entry: ServiceIntentions, sources: readonly IntentionSource[]): Source[] {
  return sources.map(each => sourceOf(each, settingsOf(entry)))
}

export function isInAuditMode(entry: Pick<ServiceIntentions, 'meta'> | undefined): boolean {
  return entry?.meta?.[auditMeta] === 'true'
}

function settingsOf(entry: Pick<ServiceIntentions, 'name' | 'jwt' | 'meta'>): EntrySettings {
  return { name: entry.name, jwt: entry.jwt, isAudited: isInAuditMode(entry) }
}

function sourceOf(stored: StoredSource, settings: EntrySettings): Source {
  const { partition, beforeExpiry: _terms, isRevoked: _old, ignoresAudit: _strict, isAlsoDenied: _denied, ...rest } = stored
  const { viaGroup: _group, revocation: _revocation, copiedFrom, ...source } = rest
  const entry = copiedFrom ? { ...settingsOf(copiedFrom), name: settings.name } : settings
  return {
    ...source,
    ...(partition && { peer: names.partitionSource(partition) }),
    // An entry that was not expanded must not grant a group's access to local callers.
    ...(source.samenessGroup && { peer: groupAsPeer(source.samenessGroup) }),
    ...(source.permissions && { permissions: source.permissions.map(withPlainHeaders) }),
    destination: entry.name,
    precedence: precedenceOf(source.name, entry.name),
    ...(entry.jwt === undefined ? {} : { jwt: entry.jwt }),
    // An expired or revoked share is denied even in audit mode.
    ...(entry.isAudited && !hasExpired(stored) && !isStrictDenial(stored) ? { audit: true } : {}),
  }
}

function withPlainHeaders(permission: Permission): Permission {
  const { http } = permission
  return http?.header ? { ...permission, http: { ...http, header: http.header.map(plainHeaderMatch) } } : permission
}
