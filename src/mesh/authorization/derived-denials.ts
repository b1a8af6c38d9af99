/**
 * Turns revocations into ordinary denials of the intentions, so that proxies and reports need no rule for them. The denials are never
 * stored: `asWritten` returns the entry without them.
 */
import { originKey, originOfKey, sourcesFrom } from './effective-access.ts'
import { isInAuditMode } from './intention-sources.ts'
import type { ConfigEntryKind, EntryOf } from '../config/config-entry.ts'
import { IntentionSource, ServiceIntentions } from '../config/intention-entry.ts'
import { precedenceOf } from '../config/intention.ts'
import { decidingSource, isSameName, nameKey } from '../names/service-name.ts'
import { chainKinds } from '../routing/routed-names.ts'
import { derivedFrom } from '../sharing/group-expansion.ts'
import { hasExpired, isStrictDenial, type StoredSource } from '../sharing/share-state.ts'
import { grantsAccess, strictDenial } from '../sharing/shares.ts'
import type { Revocations } from '../revocation/revocations.ts'

/** The config entries of a partition, with their sameness groups expanded, and without derived denials. */
export interface WrittenEntries {
  partition: string
  get: <K extends ConfigEntryKind>(kind: K, name: string) => EntryOf<K> | undefined
  names: (kind: ConfigEntryKind) => string[]
}

/** The last result for each service, with the entries that it was derived from. */
const caches = new WeakMap<Revocations, Map<string, { inputs: unknown[]; entry: ServiceIntentions | undefined }>>()

/**
 * Returns the intentions of a service as proxies enforce them. `get` returns the entries without derived denials. A service that has no
 * stored entry may still get one here, for which `asWritten` returns undefined.
 */
export function withDerivedDenials(service: string, get: WrittenEntries['get'], revocations: Revocations): ServiceIntentions | undefined {
  const entry = get('service-intentions', service)
  const forAll = revocations.origins('*').filter(origin => sourcesFrom(entry, originOfKey(origin)).length > 0)
  const origins = new Set([...revocations.origins(service), ...forAll])
  if (origins.size === 0) return entry
  const [wildcard, derivedWildcard] = service === '*' ? [] : [get('service-intentions', '*'), withDerivedDenials('*', get, revocations)]
  const isRouted = chainKinds.some(kind => get(kind, service))
  const inputs = [entry, wildcard, isRouted]
  if (!caches.has(revocations)) caches.set(revocations, new Map())
  const known = caches.get(revocations)!.get(nameKey(service))
  if (known?.inputs.every((each, at) => each === inputs[at])) return known.entry

  const base = entry ?? ServiceIntentions.parse({ kind: 'service-intentions', name: nameKey(service) })
  const derived = [...origins].flatMap(origin => derivedSources(origin, { entry: base, wildcard, derivedWildcard, isRouted, revocations }))
  const result = derived.length === 0 ? entry : derivedFrom(entry, { ...base, sources: withSources(base.sources, derived) })
  caches.get(revocations)!.set(nameKey(service), { inputs, entry: result })
  return result
}

/** Adds sources, each in the place of the one for the same caller. */
function withSources(sources: readonly IntentionSource[], added: readonly IntentionSource[]): IntentionSource[] {
  const keyOf = (source: IntentionSource) => `${originKey(source)}/${source.name}`
  return [...new Map([...sources, ...added].map(each => [keyOf(each), each])).values()]
}

interface Inputs {
  entry: ServiceIntentions
  /** The entry `*`, without and with its derived denials. Both are undefined while that entry is derived itself. */
  wildcard: ServiceIntentions | undefined
  derivedWildcard: ServiceIntentions | undefined
  isRouted: boolean
  revocations: Revocations
}

/**
 * Gives each caller of one origin the source that it must get, wherever the precedence of intentions would give it another one.
 *
 * A revoked caller gets a denial. For example, web is revoked for all services, and api allows `*`. That source outranks the denial in the
 * entry `*`, so api gets a denial of web too.
 *
 * Any other caller keeps its source. For example, `*` is revoked at api, except for job, which the entry `*` allows. The denial of `*` at
 * api would outrank that source, so api gets a copy of it.
 */
function derivedSources(origin: string, { entry, wildcard, derivedWildcard, isRouted, revocations }: Inputs): StoredSource[] {
  const service = entry.name
  const [own = [], wide = [], derivedWide = []] = [entry, wildcard, derivedWildcard].map(each => sourcesFrom(each, originOfKey(origin)))
  const named = revocations.at(service, origin).flatMap(each => [each, ...(each.except ?? [])].map(({ caller }) => caller))
  const derived: StoredSource[] = []
  for (const name of new Set(['*', ...[...own, ...derivedWide].map(each => each.name), ...named])) {
    const revocation = revocations.closing({ kind: 'share', service: nameKey(service), peer: origin, caller: name })
    const present: StoredSource | undefined = sourceFor(name, [withSources(own, derived), derivedWide])
    const caller = { ...originOfKey(origin), name, precedence: precedenceOf(name, service) }
    if (revocation) {
      // A route can lead the caller to a service that is still open, and the default policy can admit a local caller.
      const mayPassUnnamed = origin === '' || isRouted || (service === '*' && revocation.except !== undefined)
      const isAdmitted = present ? admits(present, own.includes(present) ? entry : wildcard) : mayPassUnnamed
      // Only the service's own sources and the derived denials follow a call to another service (called-name.ts).
      const isSkippedByRoute = isRouted && present !== undefined && !own.includes(present) && !present.revocation
      if (isAdmitted || isSkippedByRoute || (service === '*' && mayPassUnnamed && !present?.revocation))
        derived.push({ ...strictDenial(caller), ...caller, revocation })
      continue
    }
    const written = sourceFor(name, [own, wide])
    if (written === present) continue
    const { name: from = '*', jwt, meta } = (written && (own.includes(written) ? entry : wildcard)) ?? {}
    derived.push({ ...(written ?? IntentionSource.parse({ action: 'deny' })), ...caller, copiedFrom: { name: from, jwt, meta } })
  }
  return derived
}

/** Returns the source that decides for a caller. The lists are in the order of their precedence, and each is of one entry and one origin. */
export function sourceFor(caller: string, lists: readonly (readonly IntentionSource[])[]): IntentionSource | undefined {
  const forOthers = lists.flatMap(list => list.find(each => each.name === '*') ?? [])[0]
  for (const list of lists) {
    const spellings = list.filter(each => isSameName(each.name, caller))
    const named = decidingSource(caller, spellings, forOthers?.action === 'allow')
    if (named || list.includes(forOthers!)) return named ?? forOthers
  }
  return undefined
}

/** True if a source of this entry lets any request through. */
export function admits(source: StoredSource, entry: ServiceIntentions | undefined): boolean {
  return grantsAccess(source) || (isInAuditMode(entry) && !isStrictDenial(source) && !hasExpired(source))
}
