/**
 * Collects the intention sources that apply to one service, from its service-intentions entry and the `*` entry, by descending precedence.
 * The result is sent to sidecars, and used by tests of intentions.
 */
import type { Permission, ServiceIntentions } from '../config/intention-entry.ts'
import { precedenceOf } from '../config/intention.ts'
import { hasExpired, type ExpiredSource } from '../sharing/shares.ts'
import { names, type Intentions } from '../snapshot/snapshot.ts'
import { plainHeaderMatch } from '../match/header-match.ts'

type Source = Intentions['sources'][number]

/** Key in an entry's Meta that enables audit mode: denied requests are counted, logged and allowed. */
export const auditMeta = 'isthmus-audit'

/** The warning that operators see wherever they write or list an entry in audit mode. */
export function auditNote(service: string): string {
  return `the intentions of ${service} are in audit mode: every caller that they deny gets through, even where the default is to deny, and unlisted callers are authorized as usual`
}

export function compileSources(entryOf: (name: string) => ServiceIntentions | undefined, service: string): Intentions {
  const sources = [service, '*'].flatMap(name => {
    const entry = entryOf(name)
    return entry === undefined ? [] : sourcesOf(entry)
  })
  return { sources: sources.sort((a, b) => b.precedence - a.precedence) }
}

/** An entry is replaced and never modified, so it is compiled once for all sidecars. */
const sourcesByEntry = new WeakMap<ServiceIntentions, readonly Source[]>()

function sourcesOf(entry: ServiceIntentions): readonly Source[] {
  const sources = sourcesByEntry.get(entry) ?? entry.sources.map(source => sourceOf(source, entry))
  sourcesByEntry.set(entry, sources)
  return sources
}

function sourceOf({ partition, beforeExpiry: _stored, ...source }: ExpiredSource, entry: ServiceIntentions): Source {
  return {
    ...source,
    ...(partition && { peer: names.partitionSource(partition) }),
    ...(source.permissions && { permissions: source.permissions.map(withPlainHeaders) }),
    destination: entry.name,
    precedence: precedenceOf(source.name, entry.name),
    ...(entry.jwt === undefined ? {} : { jwt: entry.jwt }),
    // An expired source denies even in audit mode.
    ...(entry.meta?.[auditMeta] === 'true' && !hasExpired(source) ? { audit: true } : {}),
  }
}

function withPlainHeaders(permission: Permission): Permission {
  const { http } = permission
  return http?.header ? { ...permission, http: { ...http, header: http.header.map(plainHeaderMatch) } } : permission
}

/** Names of the JWT providers that the intentions refer to, without duplicates. */
export function providersAsked({ sources }: Intentions): Set<string> {
  const requirements = sources.flatMap(({ jwt, permissions = [] }) => [jwt, ...permissions.map(permission => permission.jwt)])
  return new Set(requirements.flatMap(each => each?.providers.map(provider => provider.name) ?? []))
}
