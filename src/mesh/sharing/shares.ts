/**
 * A share is an export to a peer, together with an intention for one of the peer's services. A share has no record of its own. This
 * file converts between a share's terms and its intention source. mesh/access computes the changes that create and end shares.
 */
import { splitExceptions } from './excepted-paths.ts'
import { type Advice, type AdviceText, advise, advised, isthmus } from '../../lib/text/advice.ts'
import { isEarly } from '../../lib/time/expiry.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { isExportedToPeer } from '../routing/exported.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { isOfCommand, kubectlName, resourcesOfItem } from './claims.ts'
import type { ExportedServices, ServiceDefaults } from '../config/config-entry.ts'
import { expiryMsOf, IntentionSource, type ServiceIntentions, type Permission } from '../config/intention-entry.ts'
import { quotaText, type Quota } from '../config/quotas.ts'
import type { ServiceResolver } from '../config/routing-entry.ts'
import { membersOf, type MemberEntries } from './share-members.ts'
import { DiscoveryChain } from '../routing/discovery-chain.ts'
import { type StoredSource, expiredDescription, expiryOf, hadAllowedAll, hasExpired, revokedDescription, wasDenied } from './share-state.ts'
import type { Revocation } from '../revocation/revocation.ts'
import type { Revocations } from '../revocation/revocations.ts'
import { termsLine } from './terms-line.ts'
import type { SamenessGroup } from '../config/sameness-group.ts'
import { expanded, type GroupContext } from './group-expansion.ts'

export interface ShareEntries extends MemberEntries {
  partition: string
  exports: ExportedServices | undefined
  intentions: (service: string) => ServiceIntentions | undefined
  samenessGroup?: ((name: string) => SamenessGroup | undefined) | undefined
  /** Returns the discovery chain of a name that has routes. */
  chain?: ((name: string) => DiscoveryChain | undefined) | undefined
  /** The stored revocations. `exports` and `intentions` are as written, without the denials that are derived from these. */
  revocations?: Revocations | undefined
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
  /** Paths to deny, with all below them. They are added to the present ones, unless the requests are replaced. */
  except?: string[] | undefined
  expiresAt?: string | undefined
  neverExpires?: boolean | undefined
  limits?: Quota | undefined
  replace?: boolean | undefined
  /** Like `replace`, but keeps the expiry and the limits. */
  replaceRequests?: boolean | undefined
  /** Members (instances that peers call by their own names) to export in addition to the current ones. */
  members?: string[] | undefined
  /** Host header for all callers of the service, so `replace` keeps it. The empty string stands for the caller's own. */
  hostHeader?: string | undefined
  /** Whether the app gets its callers' certificates (config/forwarded-certs.ts). This also applies to all callers. */
  forwardCerts?: boolean | undefined
  /** The services that are to be dialled at the new address from now on (catalog/dial-address.ts). */
  redialled?: string[] | undefined
}

/** A changed config entry. The caller must delete an entry that has no sources or services left. */
export type ShareEntry = ExportedServices | ServiceIntentions | ServiceResolver | ServiceDefaults

export type GroupedEntries = Pick<ShareEntries, 'partition' | 'intentions' | 'protocol' | 'chain' | 'samenessGroup'>

/** Returns a view in which `changed` has replaced some intentions, by lower-case name, and all intentions are expanded again. */
export function withIntentions(entries: GroupedEntries, changed: ReadonlyMap<string, ServiceIntentions>): GroupedEntries {
  const stored = (name: string) => changed.get(nameKey(name)) ?? entries.intentions(name)
  const get = ((kind, name) => (kind === 'sameness-group' ? entries.samenessGroup?.(name) : stored(name))) as GroupContext['get']
  return { ...entries, intentions: name => expanded(stored(name), { partition: entries.partition, get }) }
}

export function grantsAccess({ action, permissions = [] }: Pick<IntentionSource, 'action' | 'permissions'>): boolean {
  return action === 'allow' || permissions.some(each => each.action === 'allow')
}

export function isCaller(source: IntentionSource, { name, peer }: PeerCaller): boolean {
  return source.peer === peer && isSameName(source.name, name)
}

export function strictDenial(caller: Pick<IntentionSource, 'name' | 'peer' | 'partition'>): StoredSource {
  return { ...IntentionSource.parse({ ...caller, action: 'deny', description: revokedDescription }), ignoresAudit: true }
}

export function exportItem(service: string, peer: string) {
  return { type: 'export', service, peer } as const
}

/** The members of a service that are exported to the peer. */
export function sharedMembers(entries: Pick<ShareEntries, 'exports' | 'resolver'>, service: string, peer: string): string[] {
  return membersOf(entries, service).filter(each => isExportedToPeer(entries.exports, each, peer))
}

/** `/v1` stands for that path and those below it, and not for `/v1-admin`. A request can have a space only as `%20`. */
export function permissionsOf({ paths = [], methods = [] }: ShareTerms): Permission[] | undefined {
  if (paths.length + methods.length === 0) return undefined
  const matches = paths
    .map(path => path.replaceAll(' ', '%20'))
    .flatMap(path => (path.endsWith('/') ? [{ pathPrefix: path }] : [{ pathExact: path }, { pathPrefix: `${path}/` }]))
  return (matches.length > 0 ? matches : [{}]).map(match => ({
    action: 'allow',
    http: { ...match, ...(methods.length > 0 && { methods }) },
  }))
}

/**
 * Returns the lists of paths, methods and exceptions that would produce the source's L7 permissions. Returns undefined if the source is a denial, or if
 * such lists cannot express its permissions.
 */
export function requestTermsOf(source: IntentionSource): { paths: string[]; methods: string[]; except: string[] } | undefined {
  const grant = grantOf(source)
  if (grant === undefined) return undefined
  const { except, others = [] } = splitExceptions(grant.permissions)
  const matches = others.map(each => each.http ?? {})
  const exact = new Set(matches.map(each => each.pathExact && `${each.pathExact}/`))
  const paths = matches.flatMap(({ pathExact, pathPrefix }) => pathExact || (pathPrefix && !exact.has(pathPrefix) ? pathPrefix : []))
  const terms = { paths, methods: matches[0]?.methods ?? [], except }
  return isSameJson(permissionsOf(terms) ?? [], others) ? terms : undefined
}

/** Returns the flags of `share` for these lists. */
export function requestFlags({ paths, methods, except }: Record<'paths' | 'methods' | 'except', readonly string[]>): string[] {
  const repeated = (flag: string, values: readonly string[]) => values.flatMap(each => [flag, each])
  return [...repeated('--path', paths), ...repeated('--except', except), ...repeated('--method', methods)]
}

/** True if the request only takes paths out of a share. */
export function onlyExcepts(terms: ShareTerms): boolean {
  const { except = [], replace, replaceRequests, expiresAt, neverExpires, limits = {} } = terms
  const others = [replace, replaceRequests, permissionsOf(terms), expiresAt, neverExpires, ...Object.values(limits)]
  return except.length > 0 && !others.some(Boolean)
}

/** True if the source was marked as expired before its expiry time, because a clock was ahead. */
export function hasExpiredEarly(source: IntentionSource, nowMs: number): boolean {
  return hasExpired(source) && isEarly(Date.parse(expiryOf(source)!), nowMs)
}

/**
 * Returns the source in the form that allows calls, now or after a renewal. Undefined for a denial, and for an expired source whose terms
 * are lost.
 */
export function grantOf(source: StoredSource): IntentionSource | undefined {
  if (!hasExpired(source)) return source.action === 'deny' ? undefined : source
  // Without `beforeExpiry`, only the description has the former terms.
  const former = source.beforeExpiry ?? (hadAllowedAll(source) ? { action: 'allow' } : undefined)
  if (former === undefined || wasDenied(source)) return undefined
  return IntentionSource.parse({ name: source.name, peer: source.peer, limits: source.limits, ...former })
}

export function hasLostTerms(source: IntentionSource): boolean {
  return hasExpired(source) && !wasDenied(source) && grantOf(source) === undefined
}

export function expiryText({ name }: ServiceIntentions, source: IntentionSource): string {
  return `the share of ${name} with ${source.name}@${source.peer} ${source.description}`
}

/**
 * How to renew an expired source, or to extend one that will expire. The text ends with the command to run. For a source that expired
 * early, that command keeps the original expiry time.
 */
export function renewalAdvice(entry: ServiceIntentions, source: IntentionSource, nowMs = Infinity): Advice {
  const verb = hasExpired(source) ? 'renew' : 'extend'
  const item = { type: 'source', source } as const
  const [resource] = isOfCommand(entry, item) ? [] : resourcesOfItem(entry, item)
  const field = resource?.startsWith('share/') ? 'another for, or a later until' : 'a later expiresAt'
  if (resource) return { Advice: `to ${verb} it, set ${field}: kubectl edit ${kubectlName(resource)}` }
  const leftDays = Math.ceil((expiryMsOf(source) - nowMs) / 86_400_000)
  // `--for` counts from now, so 30 days would shorten a longer share.
  const days = leftDays > 30 && Number.isFinite(leftDays) ? leftDays + 30 : 30
  const ttl = hasExpiredEarly(source, nowMs) ? remainingText(source, nowMs) : `${days}d`
  const command = ['isthmus', 'share', entry.name, '--with', `${source.name}@${source.peer}`, '--for', ttl]
  if (grantOf(source)) return advise(`to ${verb} it on the same terms`, command)
  const reason = hasLostTerms(source) ? 'its paths and methods are no longer stored' : 'the caller was also denied'
  return advise(`${reason}, so add --path, --method and --rate to this command, or it allows all requests`, [...command, '--replace'])
}

/** How to share a revoked call again, on its former terms. */
export function reshareAdvice(
  service: string,
  caller: PeerCaller,
  revocation: Revocation,
  { isHttp, flags }: { isHttp: boolean; flags: string[] },
): AdviceText {
  if (revocation.former !== 'unknown')
    return advised`to share it again${revocation.former ? ' on its former terms' : ''}: ${reshareCommand(service, caller, revocation, flags)}`
  const terms = [...(isHttp ? ['--path', 'PATH', '--method', 'METHOD'] : ['--replace']), '--for', 'DURATION']
  const stated = reshareCommand(service, caller, revocation, [...flags, ...terms])
  return advised`"${isthmus`audit service-intentions ${service}`}" shows the former terms; to share it again, state each that is to apply: ${stated}`
}

export function reshareCommand(service: string, { name, peer }: PeerCaller, { former }: Revocation, flags: string[] = []): AdviceText {
  const hasPassed = former !== 'unknown' && Date.parse(former?.expiresAt ?? '') <= Date.now()
  return isthmus`share ${service} --with ${name}@${peer} ${[...flags, ...(hasPassed ? ['--for', '30d'] : [])]}`
}

/** Returns the time until the source's expiry, as a value for `--for`. */
export function remainingText(source: IntentionSource, nowMs: number): string {
  const leftMinutes = Math.max(1, Math.floor((Date.parse(expiryOf(source) ?? '') - nowMs) / 60_000))
  return leftMinutes < 600 ? `${leftMinutes}m` : `${Math.floor(leftMinutes / 60)}h`
}

/** Replaces an expired source by a denial, which keeps the limits, the former terms and the shared members for a renewal. */
export function deniedIfExpired(source: IntentionSource, nowMs: number, members: string[] = []): StoredSource {
  const { name, peer, samenessGroup, action, permissions, description, limits, expiresAt } = source
  if (!((peer || samenessGroup) && expiryMsOf(source) <= nowMs)) return source
  if (hasExpired(source)) return { ...source, expiresAt: undefined }
  const terms = termsLine(accessText(source).slice(0, 120), quotaText(limits))
  const denial = IntentionSource.parse({
    name,
    peer,
    samenessGroup,
    action: 'deny',
    limits,
    description: expiredDescription(expiresAt!, terms),
  })
  const isAlsoDenied = action === 'deny' && !permissions?.length
  return {
    ...denial,
    expiredAt: expiresAt,
    ...(isAlsoDenied && { isAlsoDenied }),
    beforeExpiry: { action, permissions, description, ...(members.length > 0 && { members }) },
  }
}

export function pathText({ pathExact, pathPrefix, pathRegex }: NonNullable<Permission['http']>): string | undefined {
  return pathExact || (pathPrefix && `${pathPrefix}*`) || (pathRegex && `~${pathRegex}`)
}

/** Which requests a source allows, in a few words. */
export function accessText(source: IntentionSource): string {
  const { action, description, permissions = [] } = source
  if (hasExpired(source)) return description!
  if (permissions.length === 0) return action === 'allow' ? 'all' : 'denied'
  const { except, others } = splitExceptions(permissions)
  const texts = others?.map(({ action: verdict, jwt, http = {} }) => {
    const path = pathText(http)
    const words = [verdict === 'deny' && 'not', http.methods?.join('|'), path, http.header?.length && '(by header)', jwt && '(with JWT)']
    return words.filter(Boolean).join(' ')
  })
  return `${texts?.join(', ') ?? 'all'}${except.length > 0 ? ` except ${except.join(', ')}` : ''}`
}
