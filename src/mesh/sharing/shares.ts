/**
 * A share is an export to a peer, together with an intention for one of the peer's services. A share has no record of its own. These
 * functions compute the changes to the exported-services and service-intentions entries, and to the entries for the shared service's
 * members (share-members.ts) and Host header.
 */
import { MeshError } from '../../lib/errors.ts'
import { isEarly } from '../../lib/time/expiry.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { hostHeaderMeta } from '../match/host-rewrite.ts'
import { isExportedToPeer, neverExported } from '../routing/exported.ts'
import { isSameName } from '../names/service-name.ts'
import { isOfCommand, kubectlName, resourcesOfItem, withCommandsNeed } from './claims.ts'
import { ExportedServices, type ServiceDefaults } from '../config/config-entry.ts'
import { expiryMsOf, IntentionSource, ServiceIntentions, type Permission } from '../config/intention-entry.ts'
import { quotaText, type Quota } from '../config/quotas.ts'
import type { ServiceResolver } from '../config/routing-entry.ts'
import { defaultsOf, membersOf, withMembers, type MemberEntries } from './share-members.ts'

export interface ShareEntries extends MemberEntries {
  partition: string
  exports: ExportedServices | undefined
  intentions: (service: string) => ServiceIntentions | undefined
}

/** A calling service of a peer. `name` may be `*`. */
export interface PeerCaller {
  name: string
  peer: string
}

/**
 * The conditions of a share. Omitted fields keep their stored values unless `replace` is set, so sharing again never widens access by
 * accident.
 */
export interface ShareTerms {
  paths?: string[] | undefined
  methods?: string[] | undefined
  expiresAt?: string | undefined
  limits?: Quota | undefined
  replace?: boolean | undefined
  /** Like `replace`, but keeps the expiry and the limits. */
  replaceRequests?: boolean | undefined
  /** Members (instances that peers call by their own names) to export in addition to the current ones. */
  members?: string[] | undefined
  /** Host header for all callers of the service, so `replace` keeps it. The empty string removes it. */
  hostHeader?: string | undefined
}

/**
 * The denial that replaces an expired intention source. `beforeExpiry` holds the former terms. It is only stored: no API shows or accepts
 * it, and earlier releases ignore it.
 */
export type ExpiredSource = IntentionSource & {
  beforeExpiry?: (Pick<IntentionSource, 'action' | 'permissions' | 'description'> & { members?: string[] }) | undefined
}

/** A changed config entry. The caller must delete an entry that has no sources or services left. */
export type ShareEntry = ExportedServices | ServiceIntentions | ServiceResolver | ServiceDefaults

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
      const source = sharedSource(caller, sources[at] && renewed(entry, sources[at], terms), terms)
      const before: ExpiredSource | undefined = sources[at]
      const lapsed = membersOf(entries, service).filter(each => before?.beforeExpiry?.members?.includes(each))
      sources = at < 0 ? [...sources, source] : sources.with(at, source)
      for (const name of [service, ...lapsed, ...(terms.members ?? [])]) {
        exports = withExport(exports, name, caller.peer)
        if (isOfCommand(entry, { type: 'source', source })) exports = withCommandsNeed(exports, exportItem(name, caller.peer), true)
      }
    }
    return { ...entry, sources }
  })
  const others = services.flatMap(each => [...withMembers(entries, each, terms.members ?? []), ...withHostHeader(entries, each, terms)])
  return [exports, ...intentions, ...others]
}

function exportItem(service: string, peer: string) {
  return { type: 'export', service, peer } as const
}

function withHostHeader(entries: ShareEntries, service: string, { hostHeader }: ShareTerms): ServiceDefaults[] {
  const entry = defaultsOf(entries, service)
  const { [hostHeaderMeta]: present = '', ...others } = entry.meta ?? {}
  if (hostHeader === undefined || hostHeader === present) return []
  const meta = hostHeader ? { ...others, [hostHeaderMeta]: hostHeader } : others
  return [{ ...entry, meta: Object.keys(meta).length > 0 ? meta : undefined }]
}

/** The members of a service that are exported to the peer. */
export function sharedMembers(entries: Pick<ShareEntries, 'exports' | 'resolver'>, service: string, peer: string): string[] {
  return membersOf(entries, service).filter(each => isExportedToPeer(entries.exports, each, peer))
}

/**
 * Restores the terms that an expired source had before it expired. Throws if those terms are needed but were not stored, or if the renewed
 * share would have no expiry.
 */
function renewed(entry: ServiceIntentions, source: IntentionSource, terms: ShareTerms): IntentionSource {
  if (!hasExpired(source)) return source
  const former = grantOf(source)
  if (terms.replace || (terms.expiresAt && (former || terms.replaceRequests))) return former ?? { ...source, description: undefined }
  throw new MeshError('bad-request', `${expiryText(entry, source)}; ${renewalAdvice(entry, source)}`)
}

function sharedSource(caller: PeerCaller, before: IntentionSource | undefined, terms: ShareTerms): IntentionSource {
  const kept = terms.replace ? undefined : before
  const keptPermissions = terms.replaceRequests ? undefined : kept?.permissions
  const requests = withKeptRequests(terms, keptPermissions && requestTermsOf(kept!))
  const permissions = permissionsOf(requests)
  if (permissions && keptPermissions?.some(each => wouldBeWidened(each, requests)))
    throw new MeshError(
      'bad-request',
      `this would remove restrictions of ${caller.name}@${caller.peer}: give both --path and --method, or add --replace to discard the present terms`,
    )
  const access = permissions ?? (keptPermissions?.length ? keptPermissions : undefined)
  const limits = Object.entries({ ...kept?.limits, ...terms.limits }).filter(([, value]) => value)
  return IntentionSource.parse({
    ...caller,
    description: before?.description,
    ...(access ? { permissions: access } : { action: 'allow' }),
    expiresAt: terms.expiresAt ?? kept?.expiresAt,
    limits: limits.length > 0 ? Object.fromEntries(limits) : undefined,
  })
}

/** New paths keep the present methods, and new methods keep the present paths. */
function withKeptRequests({ paths, methods }: ShareTerms, kept: ShareTerms | undefined): ShareTerms {
  return { paths: paths?.length ? paths : kept?.paths, methods: methods?.length ? methods : kept?.methods }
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

/**
 * Returns the lists of paths and methods that would produce the source's L7 permissions. Returns undefined if the source is a denial, or if
 * such lists cannot express its permissions.
 */
export function requestTermsOf(source: IntentionSource): { paths: string[]; methods: string[] } | undefined {
  const grant = grantOf(source)
  if (grant === undefined) return undefined
  const matches = (grant.permissions ?? []).map(each => each.http ?? {})
  const exact = new Set(matches.map(each => each.pathExact && `${each.pathExact}/`))
  const paths = matches.flatMap(({ pathExact, pathPrefix }) => pathExact || (pathPrefix && !exact.has(pathPrefix) ? pathPrefix : []))
  const terms = { paths, methods: matches[0]?.methods ?? [] }
  return isSameJson(permissionsOf(terms) ?? [], grant.permissions ?? []) ? terms : undefined
}

/** Adds an export under the service's own name, even if `*` already exports it, because the wildcard may be removed later. */
function withExport(entry: ExportedServices, service: string, peer: string): ExportedServices {
  if (entry.services.some(row => isSameName(row.name, service) && row.consumers.some(each => each.peer === peer))) return entry
  const at = entry.services.findIndex(each => isSameName(each.name, service))
  const row = { name: service, ...entry.services[at], consumers: [...(entry.services[at]?.consumers ?? []), { peer }] }
  return { ...entry, services: at < 0 ? [...entry.services, row] : entry.services.with(at, row) }
}

/**
 * Revokes the access of callers, by service. A caller with an empty name stands for the whole peer. A caller that a wildcard would still
 * allow gets a denial. When a peer's last caller is revoked, the exports of the service and its members to that peer are removed, unless a
 * Kubernetes ExportedServices resource lists them.
 */
export function unshare(entries: ShareEntries, revoked: ReadonlyMap<string, readonly PeerCaller[]>): ShareEntry[] {
  const remaining = (service: string) => {
    const isRevoked = (source: IntentionSource) =>
      (grantsAccess(source) || hasExpired(source)) &&
      revoked.get(service)?.some(each => (each.name === '' ? each.peer === source.peer : isCaller(source, each)))
    const revoke = (source: IntentionSource) =>
      wasDenied(source) ? { ...source, description: undefined, limits: undefined, beforeExpiry: undefined } : []
    return entries.intentions(service)?.sources.flatMap(each => (isRevoked(each) ? revoke(each) : each)) ?? []
  }
  let { exports } = entries
  const intentions = [...revoked].map(([service, callers]) => {
    const sources = remaining(service)
    // The sources for a peer, by descending precedence.
    const applying = (peer: string) => [...sources, ...remaining('*')].filter(each => each.peer === peer)
    const deciding = (caller: PeerCaller) => applying(caller.peer).find(each => isCaller(each, caller) || each.name === '*')
    const isAllowed = (caller: PeerCaller) => grantsAccess(deciding(caller) ?? {})
    const hasCallers = (peer: string) => applying(peer).some(({ name }) => isAllowed({ name, peer }))
    const isMember = membersOf(entries, entries.resolver(service)?.redirect?.service ?? '').includes(service)
    for (const { name, peer } of callers) {
      // Calls to a member are authorized by the intentions of its service, so a denial on the member would have no effect. Only remove its
      // export.
      if (isMember) {
        exports &&= withoutExport(exports, service, peer)
        continue
      }
      if (name === '' ? hasCallers(peer) : isAllowed({ name, peer })) {
        const denial = IntentionSource.parse({ name: name || '*', peer, action: 'deny' })
        sources.splice(denial.name === '*' ? sources.length : 0, 0, denial)
      }
      // Keep an export of `*` when a single caller is revoked, because other services may rely on it.
      if (!exports || (service === '*' && name !== '')) continue
      const isNeeded = sources.some(
        source => source.peer === peer && grantsAccess(source) && isOfCommand(entries.intentions(service), { type: 'source', source }),
      )
      for (const each of [service, ...membersOf(entries, service)]) {
        const isListed = name !== '' && resourcesOfItem(exports, exportItem(each, peer)).some(by => by.startsWith('exportedservices/'))
        if (!hasCallers(peer) && !isListed) exports = withoutExport(exports, each, peer)
        else if (!isNeeded) exports = withCommandsNeed(exports, exportItem(each, peer), false)
      }
    }
    return { ...(entries.intentions(service) ?? ServiceIntentions.parse({ kind: 'service-intentions', name: service })), sources }
  })
  return [...(exports ? [exports] : []), ...intentions]
}

/** Removes all exports to a peer and all its sources, denials included. */
export function withoutPeer(entries: ShareEntries, all: readonly ServiceIntentions[], peer: string): ShareEntry[] {
  const { exports } = entries
  const named = all.filter(entry => entry.sources.some(each => each.peer === peer)).flatMap(({ name }) => entries.intentions(name) ?? [])
  return [
    ...(exports ? [withoutExport(exports, undefined, peer)] : []),
    ...named.map(entry => Object.assign({}, entry, { sources: entry.sources.filter(each => each.peer !== peer) })),
  ]
}

export const expiredMark = 'expired at '

export function hasExpired({ action, description }: IntentionSource): boolean {
  return action === 'deny' && description?.startsWith(expiredMark) === true
}

/** RFC 3339: when the source expires, or when it expired. */
export function expiryOf(source: IntentionSource): string | undefined {
  return hasExpired(source) ? source.description!.slice(expiredMark.length).split(' ')[0] : source.expiresAt
}

/** True if the source was marked as expired before its expiry time, because a clock was ahead. */
export function hasExpiredEarly(source: IntentionSource, nowMs: number): boolean {
  return hasExpired(source) && isEarly(Date.parse(expiryOf(source)!), nowMs)
}

/**
 * Returns the source in the form that allows calls, now or after a renewal. Undefined for a denial, and for an expired source whose terms
 * are lost.
 */
function grantOf(source: ExpiredSource): IntentionSource | undefined {
  if (!hasExpired(source)) return source.action === 'deny' ? undefined : source
  // Earlier releases kept the former terms only in the description. That text is abridged and ambiguous, so it is usable only if it says
  // "all".
  const former = source.beforeExpiry ?? (/^[^(]*\(all[;)]/.test(source.description!) ? { action: 'allow' } : undefined)
  if (former === undefined || wasDenied(source)) return undefined
  return IntentionSource.parse({ name: source.name, peer: source.peer, limits: source.limits, ...former })
}

export function hasLostTerms(source: IntentionSource): boolean {
  return hasExpired(source) && !wasDenied(source) && grantOf(source) === undefined
}

/**
 * Restores `beforeExpiry`, which the API does not show, if `source` is a copy of the expired source `stored` that a client has written
 * back.
 */
export function withStoredTerms(source: IntentionSource, stored: ExpiredSource | undefined): ExpiredSource {
  const isCopy = stored?.beforeExpiry && hasExpired(source) && source.description === stored.description
  return isCopy ? { ...source, beforeExpiry: stored.beforeExpiry } : source
}

export function expiryText({ name }: ServiceIntentions, source: IntentionSource): string {
  return `the share of ${name} with ${source.name}@${source.peer} ${source.description}`
}

/**
 * How to renew an expired source, or to extend one that will expire. The text ends with the command to run. For a source that expired
 * early, that command keeps the original expiry time.
 */
export function renewalAdvice(entry: ServiceIntentions, source: IntentionSource, nowMs = Infinity): string {
  const verb = hasExpired(source) ? 'renew' : 'extend'
  const item = { type: 'source', source } as const
  const [resource] = isOfCommand(entry, item) ? [] : resourcesOfItem(entry, item)
  const field = resource?.startsWith('share/') ? 'another for, or a later until' : 'a later expiresAt'
  if (resource) return `to ${verb} it, set ${field}: kubectl edit ${kubectlName(resource)}`
  const leftMinutes = Math.floor((Date.parse(expiryOf(source) ?? '') - nowMs) / 60_000)
  const left = leftMinutes < 600 ? `${leftMinutes}m` : `${Math.floor(leftMinutes / 60)}h`
  const ttl = hasExpiredEarly(source, nowMs) ? left : '30d'
  const command = `isthmus share ${shellWord(entry.name)} --with ${shellWord(`${source.name}@${source.peer}`)} --for ${ttl}`
  if (grantOf(source)) return `to ${verb} it on the same terms: ${command}`
  const reason = hasLostTerms(source) ? 'its paths and methods are no longer stored' : 'the caller was also denied'
  return `${reason}, so add --path, --method and --rate to this command, or it allows all requests: ${command} --replace`
}

/** True for an expired source that the operator has also denied. */
export function wasDenied(source: IntentionSource): boolean {
  return hasExpired(source) && /^[^(]*\(denied/.test(source.description!)
}

/** Records the operator's denial of an expired source, so that `unshare` does not remove it. */
export function withDenial(expired: IntentionSource): IntentionSource {
  return wasDenied(expired) ? expired : { ...expired, description: expired.description!.replace('(', '(denied; ') }
}

/** Replaces an expired source by a denial, which keeps the limits, the former terms and the shared members for a renewal. */
export function deniedIfExpired(source: IntentionSource, nowMs: number, members: string[] = []): ExpiredSource {
  const { name, peer, action, permissions, description, limits, expiresAt } = source
  if (!(peer && expiryMsOf(source) <= nowMs)) return source
  if (hasExpired(source)) return { ...source, expiresAt: undefined }
  const terms = [accessText(source).slice(0, 120), quotaText(limits)].filter(Boolean).join('; ')
  const denial = IntentionSource.parse({ name, peer, action: 'deny', limits, description: `${expiredMark}${expiresAt} (${terms})` })
  return { ...denial, beforeExpiry: { action, permissions, description, ...(members.length > 0 && { members }) } }
}

/** Replaces the expired sources by denials, and removes their exports. The denials record the members that `former` exports. */
export function expire(entries: ShareEntries, service: string, nowMs: number, former = entries): ShareEntry[] {
  const entry = entries.intentions(service)
  if (entry === undefined) return []
  const expired = entry.sources.filter(each => expiryMsOf(each) <= nowMs).map(({ name, peer }) => ({ name, peer: peer! }))
  const exports = unshare(entries, new Map([[service, expired]])).filter(each => each.kind === 'exported-services')
  return [
    ...exports,
    { ...entry, sources: entry.sources.map(each => deniedIfExpired(each, nowMs, sharedMembers(former, service, each.peer ?? ''))) },
  ]
}

/** Removes the export of `service` to the peer, or all exports to the peer if `service` is undefined. */
function withoutExport(entry: ExportedServices, service: string | undefined, peer: string): ExportedServices {
  const rows = entry.services.map(row =>
    isSameName(row.name, service ?? row.name) ? { ...row, consumers: row.consumers.filter(each => each.peer !== peer) } : row,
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
