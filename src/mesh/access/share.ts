/**
 * Computes the changes of config entries that create or change shares: the exports and intentions, and the entries for the shared service's
 * members (sharing/share-members.ts) and Host header.
 */
import { secondLoopback } from '../../lib/dial/loopback.ts'
import { dialAddressMeta } from '../catalog/dial-address.ts'
import { exceptedPaths, splitExceptions, withExceptions } from '../sharing/excepted-paths.ts'
import { ownFormerTerms } from '../revocation/revocation.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { MeshError } from '../../lib/errors.ts'
import { advised, isthmus } from '../../lib/text/advice.ts'
import { callerText } from './access-text.ts'
import { type Access, EffectiveAccess, sourcesFrom } from '../authorization/effective-access.ts'
import { isInAuditMode } from '../authorization/intention-sources.ts'
import { ExportedServices, ServiceDefaults } from '../config/config-entry.ts'
import { IntentionSource, ServiceIntentions, type Permission } from '../config/intention-entry.ts'
import { withForwardCerts } from '../config/forwarded-certs.ts'
import { withHostHeader } from '../match/host-rewrite.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { neverExported } from '../routing/exported.ts'
import { isOfCommand, withCommandsNeed } from '../sharing/claims.ts'
import { defaultsOf, membersOf, withMembers } from '../sharing/share-members.ts'
import { shareCall } from './revoked-shares.ts'
import { type StoredSource, hasExpired, isStrictDenial } from '../sharing/share-state.ts'
import {
  type PeerCaller,
  type ShareEntries,
  type ShareEntry,
  type ShareTerms,
  deniedIfExpired,
  expiryText,
  exportItem,
  grantOf,
  grantsAccess,
  isCaller,
  onlyExcepts,
  permissionsOf,
  renewalAdvice,
  requestTermsOf,
  strictDenial,
  type GroupedEntries,
  withIntentions,
} from '../sharing/shares.ts'
import { asWritten, groupOf } from '../sharing/group-expansion.ts'

export function share(entries: ShareEntries, services: readonly string[], callers: readonly PeerCaller[], terms: ShareTerms): ShareEntry[] {
  let exports = entries.exports ?? ExportedServices.parse({ kind: 'exported-services', name: entries.partition })
  const intentions = services.map(service => {
    if (isSameName(service, neverExported))
      throw new MeshError('bad-request', `${service} is the service of the servers, and cannot be shared`)
    const entry = entries.intentions(service) ?? ServiceIntentions.parse({ kind: 'service-intentions', name: service })
    let { sources } = entry
    for (const caller of callers) {
      const at = positionOf(caller, { ...entry, sources }, terms)
      if (onlyExcepts(terms)) refuseClosed(entries, service, caller, sources[at])
      const inherited = inheritedSource(entries, service, caller, terms)
      const before: StoredSource | undefined = isEnded(entries, service, caller)
        ? inherited
          ? undefined
          : formerSource(entries, service, caller, terms)
        : withFormerLimits(entries, service, caller, sources[at])
      const kept = inherited
        ? {
            ...inherited,
            description: before?.description,
            expiresAt: before?.expiresAt ?? inherited.expiresAt,
            limits: before?.limits ?? inherited.limits,
          }
        : before && renewed(entry, before, terms)
      const source = sharedSource(caller, kept, terms)
      const lapsed = membersOf(entries, service).filter(each => before?.beforeExpiry?.members?.includes(each))
      const isSharedByGroup = sources[at] && groupOf(sources[at]) && grantsAccess(sources[at])
      sources = at < 0 ? [...sources, source] : sources.with(at, source)
      if ((inherited || isSharedByGroup) && caller.name === '*')
        sources = sources.concat(keptDenials(entries, service, caller.peer).filter(denial => !callers.some(each => isCaller(denial, each))))
      for (const name of [service, ...lapsed, ...(terms.members ?? [])]) {
        exports = withExport(exports, name, caller.peer)
        if (isOfCommand(entry, { type: 'source', source })) exports = withCommandsNeed(exports, exportItem(name, caller.peer), true)
      }
    }
    return { ...entry, sources }
  })
  const others = services.flatMap(each => [...withMembers(entries, each, terms.members ?? []), ...withSettings(entries, each, terms)])
  return [exports, ...intentions, ...others]
}

/** `--except` by itself only narrows a share, so it must not admit a caller that was revoked or denied. */
function refuseClosed(entries: ShareEntries, service: string, caller: PeerCaller, source: IntentionSource | undefined): void {
  const isRevoked = entries.revocations?.closing(shareCall(service, caller)) !== undefined
  if (!isRevoked && (!source || grantsAccess(source) || hasExpired(source))) return
  throw new MeshError(
    'bad-request',
    `${callerText(caller)} is ${isRevoked ? 'revoked' : 'denied'} at ${service}, so --except has no share to narrow. To share it again, also state --path or --method, which keep its other former terms, or --replace, which discards them`,
  )
}

/**
 * Files and resources state all terms of a share, and inherit none. So an item that only excepts a path would take the place of a covering
 * wildcard, and allow what that refuses.
 */
export function refuseWideningException(entries: ShareEntries, service: string, caller: PeerCaller, terms: ShareTerms): void {
  const { except = [] } = terms
  if (except.length === 0 || permissionsOf(terms) || caller.name === '*') return
  const wildcard = splitExceptions(new EffectiveAccess(entries).of({ ...caller, name: '*' }, service).source?.permissions)
  if (!wildcard.others && wildcard.except.every(each => exceptedPaths(except).includes(each))) return
  throw new MeshError(
    'bad-request',
    `the share of ${service} with ${callerText(caller)} would allow requests that the one with *@${caller.peer} refuses; state its paths, methods and exceptions too`,
  )
}

/** True if the caller is revoked, or has a strict denial, and has no share of its own whose terms a new share could keep. */
function isEnded(entries: ShareEntries, service: string, caller: PeerCaller): boolean {
  const own = sourcesFrom(entries.intentions(service), caller).find(each => isCaller(each, caller))
  if (own && (grantsAccess(own) || hasExpired(own))) return false
  return (own !== undefined && isStrictDenial(own)) || entries.revocations?.closing(shareCall(service, caller)) !== undefined
}

/**
 * Returns the share that a revocation has removed, so that sharing again keeps the terms that the request does not state. For example,
 * `GET /v1` until March stays that. If the share would have expired since, it is returned as an expired one.
 */
function formerSource(entries: ShareEntries, service: string, caller: PeerCaller, terms: ShareTerms): StoredSource | undefined {
  const revocation = entries.revocations?.closing(shareCall(service, caller))
  const { former } = revocation ?? {}
  if (former !== 'unknown')
    return (
      former &&
      deniedIfExpired(IntentionSource.parse({ ...caller, ...(!former.permissions && { action: 'allow' }), ...former }), Date.now())
    )
  if (terms.replace || terms.replaceRequests || permissionsOf(terms)) return undefined
  throw new MeshError(
    'bad-request',
    advised`the share of ${service} with ${callerText(caller)} was revoked, and its terms were not stored, so add --path, --method or --replace; "${isthmus`audit service-intentions ${service}`}" shows the former terms`,
  )
}

/**
 * A config write keeps the quota and the expiry that it omits, and a revocation in between must not lose them. So if a file has granted a
 * revoked call again, sharing it restores those two.
 */
function withFormerLimits(entries: ShareEntries, service: string, caller: PeerCaller, source?: IntentionSource): StoredSource | undefined {
  const call = shareCall(service, caller)
  const former = ownFormerTerms(entries.revocations?.closing(call), call)
  if (!former || !source || !grantsAccess(source)) return source
  return deniedIfExpired({ ...source, limits: source.limits ?? former.limits, expiresAt: source.expiresAt ?? former.expiresAt }, Date.now())
}

/** Returns the intentions without their strict denials, in which the sources that those have overridden apply again. */
function withoutStrictDenials(entries: ShareEntries, service: string): GroupedEntries {
  const changed = [service, '*'].flatMap(name => {
    const entry = asWritten(entries.intentions(name))
    return entry ? [[nameKey(name), { ...entry, sources: entry.sources.filter(each => !isStrictDenial(each)) }] as const] : []
  })
  return withIntentions(entries, new Map(changed))
}

/** Returns the position of the caller's source, or -1. Identities are case-sensitive, so only `replace` may change the spelling of a source. */
function positionOf(caller: PeerCaller, { name: service, sources }: ServiceIntentions, terms: ShareTerms): number {
  const exact = sources.findIndex(each => each.peer === caller.peer && each.name === caller.name)
  const at = exact >= 0 ? exact : sources.findIndex(each => isCaller(each, caller))
  if (at === exact || terms.replace) return at
  const stored = callerText(sources[at]!)
  throw new MeshError(
    'bad-request',
    `${service} has an intention for ${stored}, and ${callerText(caller)} would be another caller: write ${stored}, or add --replace to replace that intention`,
  )
}

/**
 * Returns the live share of a wildcard or a sameness group from which the caller inherits its other terms. That is the case if the caller
 * has no share of its own, and either was revoked, or gets only a quota, an expiry or an excepted path.
 */
export function inheritedSource(entries: ShareEntries, service: string, caller: PeerCaller, terms: ShareTerms): Access['source'] {
  const wasEnded = isEnded(entries, service, caller)
  const setsOnlyLimits =
    !terms.replaceRequests &&
    !permissionsOf(terms) &&
    (terms.expiresAt || terms.except?.length || Object.values(terms.limits ?? {}).some(each => each !== undefined))
  if (terms.replace || !(wasEnded || setsOnlyLimits)) return undefined
  const revocation = entries.revocations?.closing(shareCall(service, caller))
  // The caller's own share has restricted it in spite of that wildcard, and does so again.
  if (revocation?.isOverriding && ownFormerTerms(revocation, shareCall(service, caller))) return undefined
  const entry = entries.intentions(service)
  const ofPeer = sourcesFrom(entry, caller)
  if (ofPeer.some(each => isCaller(each, caller) && (grantsAccess(each) || hasExpired(each)))) return undefined
  const others = entry && { ...entry, sources: ofPeer.filter(each => !isCaller(each, caller)) }
  const view = wasEnded
    ? withoutStrictDenials(entries, service)
    : { ...entries, intentions: (name: string) => (name === service ? others : entries.intentions(name)) }
  const { source, requests } = new EffectiveAccess(view).of(caller, service)
  if (source === undefined || requests === 'none' || (wasEnded && !grantsAccess(source))) return undefined
  if (source.jwt && !source.audit && (!isSameJson(source.jwt, entry?.jwt) || isInAuditMode(entry)))
    throw new MeshError(
      'bad-request',
      `this would lift the JWT requirement of service-intentions/* for ${callerText(caller)}: enforce it in service-intentions/${service} first, or add --replace`,
    )
  return source
}

/**
 * Repeats the written denials of the entry `*` at the service, because a new wildcard there would take precedence. For example, that entry
 * denies web, and a quota for `*@acme` at api must not admit web. The same holds if such a denial overrides the source of a sameness group.
 */
function keptDenials(entries: ShareEntries, service: string, peer: string): IntentionSource[] {
  const access = new EffectiveAccess(entries)
  return access.callersOf([], { peer }).flatMap(({ name }) => {
    const caller = { name, peer }
    const { source, requests } = access.of(caller, service)
    const isOverridden = sourcesFrom(entries.intentions(service), caller).some(
      each => isCaller(each, caller) && groupOf(each) && isStrictDenial(each),
    )
    const isDeniedForAll = requests === 'none' && (source?.destination === '*' || isOverridden)
    return isDeniedForAll && service !== '*' ? strictDenial(caller) : []
  })
}

/** Returns the service-defaults if the terms change a setting for all callers. */
function withSettings(entries: ShareEntries, service: string, terms: ShareTerms): ServiceDefaults[] {
  const entry = defaultsOf(entries, service)
  const meta = metaWithSettings(entry, terms)
  return isSameJson(meta ?? {}, entry.meta ?? {}) ? [] : [{ ...entry, meta }]
}

export function metaWithSettings({ name, meta: before = {} }: ServiceDefaults, terms: ShareTerms): ServiceDefaults['meta'] {
  const dialled = terms.redialled?.some(each => isSameName(each, name)) && { [dialAddressMeta]: secondLoopback }
  const meta = { ...withForwardCerts(withHostHeader(before, terms.hostHeader), terms.forwardCerts), ...dialled }
  return Object.keys(meta).length > 0 ? meta : undefined
}

/**
 * Restores the terms that an expired source had before it expired. Throws if those terms are needed but were not stored, or if the renewed
 * share would lose its expiry unasked.
 */
function renewed(entry: ServiceIntentions, source: IntentionSource, terms: ShareTerms): IntentionSource {
  if (!hasExpired(source)) return source
  const former = grantOf(source)
  if (terms.replace || ((terms.expiresAt || terms.neverExpires) && (former || terms.replaceRequests)))
    return former ?? { ...source, description: undefined }
  const { Advice, Command } = renewalAdvice(entry, source)
  throw new MeshError('bad-request', `${expiryText(entry, source)}; ${Advice}`, { command: Command })
}

function sharedSource(caller: PeerCaller, before: IntentionSource | undefined, terms: ShareTerms): IntentionSource {
  const kept = terms.replace ? undefined : before
  const present = splitExceptions(kept?.permissions)
  const keptPermissions = terms.replaceRequests ? undefined : present.others
  const except = terms.replaceRequests && terms.except ? terms.except : [...present.except, ...(terms.except ?? [])]
  const requests = withKeptRequests(terms, keptPermissions && requestTermsOf(kept!))
  const permissions = permissionsOf(requests)
  if (permissions && keptPermissions?.some(each => wouldBeWidened(each, requests)))
    throw new MeshError(
      'bad-request',
      `this would remove restrictions of ${caller.name}@${caller.peer}: give both --path and --method, or add --replace to discard the present terms`,
    )
  const access = withExceptions(except, permissions ?? keptPermissions)
  const limits = Object.entries({ ...kept?.limits, ...terms.limits }).filter(([, value]) => value)
  return IntentionSource.parse({
    ...caller,
    description: before?.description,
    ...(access ? { permissions: access } : { action: 'allow' }),
    expiresAt: terms.neverExpires ? undefined : (terms.expiresAt ?? kept?.expiresAt),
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

/** Adds an export under the service's own name, even if `*` or a sameness group already exports it, because that may end later. */
function withExport(entry: ExportedServices, service: string, peer: string): ExportedServices {
  if (entry.services.some(row => isSameName(row.name, service) && row.consumers.some(each => each.peer === peer && !groupOf(each))))
    return entry
  const at = entry.services.findIndex(each => isSameName(each.name, service))
  const row = { name: service, ...entry.services[at], consumers: [...(entry.services[at]?.consumers ?? []), { peer }] }
  return { ...entry, services: at < 0 ? [...entry.services, row] : entry.services.with(at, row) }
}
