/**
 * A share is an export to a peer together with an intention for one of its services. It has no record of its own: these functions compute the
 * changes to the exported-services and service-intentions entries.
 */
import { MeshError } from '../../lib/errors.ts'
import { neverExported } from '../routing/exported.ts'
import { isSameName } from '../service-name.ts'
import { ExportedServices } from './config-entry.ts'
import { expiryMsOf, IntentionSource, ServiceIntentions, type Permission } from './intention-entry.ts'
import { quotaText, type Quota } from './quotas.ts'

export interface ShareEntries {
  partition: string
  exports: ExportedServices | undefined
  intentions: (service: string) => ServiceIntentions | undefined
}

/** `name` may be `*`. */
export interface PeerCaller {
  name: string
  peer: string
}

/** What is not given stays as it is, unless `replace` is set: sharing again never widens access by accident. */
export interface ShareTerms {
  paths?: string[] | undefined
  methods?: string[] | undefined
  expiresAt?: string | undefined
  limits?: Quota | undefined
  replace?: boolean | undefined
}

/** An entry without sources or services is to be deleted. */
export type ShareEntry = ExportedServices | ServiceIntentions

export function grantsAccess({ action, permissions = [] }: Pick<IntentionSource, 'action' | 'permissions'>): boolean {
  return action === 'allow' || permissions.some(each => each.action === 'allow')
}

export function isCaller(source: IntentionSource, { name, peer }: PeerCaller): boolean {
  return source.peer === peer && isSameName(source.name, name)
}

export function share(entries: ShareEntries, services: readonly string[], callers: readonly PeerCaller[], terms: ShareTerms): ShareEntry[] {
  let exports = entries.exports ?? ExportedServices.parse({ kind: 'exported-services', name: entries.partition })
  const intentions = services.map(service => {
    if (isSameName(service, neverExported))
      throw new MeshError('bad-request', `${service} is the service of the servers, and cannot be shared`)
    const entry = entries.intentions(service) ?? ServiceIntentions.parse({ kind: 'service-intentions', name: service })
    let { sources } = entry
    for (const caller of callers) {
      const at = sources.findIndex(each => isCaller(each, caller))
      const source = sharedSource(caller, sources[at], terms)
      sources = at < 0 ? [...sources, source] : sources.with(at, source)
      exports = withExport(exports, service, caller.peer)
    }
    return { ...entry, sources }
  })
  return [exports, ...intentions]
}

function sharedSource(caller: PeerCaller, before: IntentionSource | undefined, terms: ShareTerms): IntentionSource {
  const kept = terms.replace ? undefined : before
  if (kept && hasExpired(kept) && !(terms.expiresAt && kept.description!.endsWith('(all)')))
    throw new MeshError(
      'bad-request',
      `the share with ${caller.name}@${caller.peer} ${kept.description}: repeat the terms that it should have, and add --replace`,
    )
  const permissions = permissionsOf(terms)
  if (permissions && kept?.permissions?.some(each => wouldBeWidened(each, terms)))
    throw new MeshError(
      'bad-request',
      `this would remove restrictions of ${caller.name}@${caller.peer}: give both --path and --method, or add --replace to discard the present terms`,
    )
  const access = permissions ?? (kept?.permissions?.length ? kept.permissions : undefined)
  const limits = Object.entries({ ...kept?.limits, ...terms.limits }).filter(([, value]) => value)
  return IntentionSource.parse({
    ...caller,
    description: before && !hasExpired(before) ? before.description : undefined,
    ...(access ? { permissions: access } : { action: 'allow' }),
    expiresAt: terms.expiresAt ?? kept?.expiresAt,
    limits: limits.length > 0 ? Object.fromEntries(limits) : undefined,
  })
}

function wouldBeWidened({ action, jwt, http = {} }: Permission, { paths, methods }: ShareTerms): boolean {
  const hasPath = http.pathExact || http.pathPrefix || http.pathRegex
  return Boolean(
    action === 'deny' || jwt || http.header?.length || (hasPath && !paths?.length) || (http.methods?.length && !methods?.length),
  )
}

/** `/v1` stands for that path and those below it, and not for `/v1-admin`. */
function permissionsOf({ paths = [], methods = [] }: ShareTerms): Permission[] | undefined {
  if (paths.length + methods.length === 0) return undefined
  const matches = paths.flatMap(path => (path.endsWith('/') ? [{ pathPrefix: path }] : [{ pathExact: path }, { pathPrefix: `${path}/` }]))
  return (matches.length > 0 ? matches : [{}]).map(match => ({
    action: 'allow',
    http: { ...match, ...(methods.length > 0 && { methods }) },
  }))
}

/** Also if `*` exports the service, because that may be removed. */
function withExport(entry: ExportedServices, service: string, peer: string): ExportedServices {
  if (entry.services.some(row => isSameName(row.name, service) && row.consumers.some(each => each.peer === peer))) return entry
  const at = entry.services.findIndex(each => isSameName(each.name, service))
  const row = { name: service, ...entry.services[at], consumers: [...(entry.services[at]?.consumers ?? []), { peer }] }
  return { ...entry, services: at < 0 ? [...entry.services, row] : entry.services.with(at, row) }
}

/**
 * Revokes the access of callers, by service; a caller without a name is the whole peer. One that a wildcard would still let in gets a denial.
 * A peer loses the export with its last caller.
 */
export function unshare(entries: ShareEntries, revoked: ReadonlyMap<string, readonly PeerCaller[]>): ShareEntry[] {
  const remaining = (service: string) => {
    const isRevoked = (source: IntentionSource) =>
      (grantsAccess(source) || hasExpired(source)) &&
      revoked.get(service)?.some(each => (each.name === '' ? each.peer === source.peer : isCaller(source, each)))
    const revoke = (source: IntentionSource) => (wasDenied(source) ? { ...source, description: undefined, limits: undefined } : [])
    return entries.intentions(service)?.sources.flatMap(each => (isRevoked(each) ? revoke(each) : each)) ?? []
  }
  let { exports } = entries
  const intentions = [...revoked].map(([service, callers]) => {
    const sources = remaining(service)
    // By descending precedence.
    const applying = (peer: string) => [...sources, ...remaining('*')].filter(each => each.peer === peer)
    const deciding = (caller: PeerCaller) => applying(caller.peer).find(each => isCaller(each, caller) || each.name === '*')
    const isAllowed = (caller: PeerCaller) => grantsAccess(deciding(caller) ?? {})
    const hasCallers = (peer: string) => applying(peer).some(({ name }) => isAllowed({ name, peer }))
    for (const { name, peer } of callers) {
      if (name === '' ? hasCallers(peer) : isAllowed({ name, peer })) {
        const denial = IntentionSource.parse({ name: name || '*', peer, action: 'deny' })
        sources.splice(denial.name === '*' ? sources.length : 0, 0, denial)
      }
      // Other services may rely on an export of `*`.
      if (exports && !hasCallers(peer) && (service !== '*' || name === '')) exports = withoutExport(exports, service, peer)
    }
    return { ...(entries.intentions(service) ?? ServiceIntentions.parse({ kind: 'service-intentions', name: service })), sources }
  })
  return [...(exports ? [exports] : []), ...intentions]
}

const expiredMark = 'expired at '

export function hasExpired({ action, description }: IntentionSource): boolean {
  return action === 'deny' && description?.startsWith(expiredMark) === true
}

/** An expired source that the operator has also denied. */
function wasDenied(source: IntentionSource): boolean {
  return hasExpired(source) && /^[^(]*\(denied/.test(source.description!)
}

/** Records the operator's denial of an expired source, so that `unshare` does not remove it. */
export function withDenial(expired: IntentionSource): IntentionSource {
  return wasDenied(expired) ? expired : { ...expired, description: expired.description!.replace('(', '(denied; ') }
}

/** The denial keeps the limits and describes the former terms, so that a renewal does not drop them unnoticed. */
export function deniedIfExpired(source: IntentionSource, nowMs: number): IntentionSource {
  const { name, peer, limits, expiresAt } = source
  if (!(peer && expiryMsOf(source) <= nowMs)) return source
  const terms = [accessText(source).slice(0, 120), quotaText(limits)].filter(Boolean).join('; ')
  return IntentionSource.parse({ name, peer, action: 'deny', limits, description: `${expiredMark}${expiresAt} (${terms})` })
}

export function expire(entries: ShareEntries, service: string, nowMs: number): ShareEntry[] {
  const entry = entries.intentions(service)
  if (entry === undefined) return []
  const expired = entry.sources.filter(each => expiryMsOf(each) <= nowMs).map(({ name, peer }) => ({ name, peer: peer! }))
  const exports = unshare(entries, new Map([[service, expired]])).filter(each => each.kind === 'exported-services')
  return [...exports, { ...entry, sources: entry.sources.map(each => deniedIfExpired(each, nowMs)) }]
}

function withoutExport(entry: ExportedServices, service: string, peer: string): ExportedServices {
  const rows = entry.services.map(row =>
    isSameName(row.name, service) ? { ...row, consumers: row.consumers.filter(each => each.peer !== peer) } : row,
  )
  return { ...entry, services: rows.filter(row => row.consumers.length > 0) }
}

export function pathText({ pathExact, pathPrefix, pathRegex }: NonNullable<Permission['http']>): string | undefined {
  return pathExact || (pathPrefix && `${pathPrefix}*`) || (pathRegex && `~${pathRegex}`)
}

/** Which requests a source allows, in a few words. */
export function accessText(source: IntentionSource): string {
  const { action, description, permissions = [] } = source
  if (hasExpired(source)) return description!
  if (permissions.length === 0) return action === 'allow' ? 'all' : 'denied'
  const texts = permissions.map(({ action: verdict, jwt, http = {} }) => {
    const path = pathText(http)
    const words = [verdict === 'deny' && 'not', http.methods?.join('|'), path, http.header?.length && '(by header)', jwt && '(with JWT)']
    return words.filter(Boolean).join(' ')
  })
  return texts.join(', ')
}
