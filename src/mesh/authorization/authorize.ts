/**
 * Authorizes callers by intentions. The intentions are compiled, so that a decision costs the same for ten as for ten thousand of them. The
 * matching source with the highest precedence decides; names are compared as in service-name.ts.
 *
 * A caller from a peer or another partition is denied if no source matches it, even if the default allows local callers. Some identities
 * cannot be named by an intention (a gateway, a server, an unknown trust domain), and get no access in their own right.
 */
import { BlockCache } from '../../lib/collections/block-cache.ts'
import { expiryMsOf, type JwtRequirement } from '../config/intention-entry.ts'
import { names, type Intentions } from '../snapshot/snapshot.ts'
import { precedenceOf } from '../config/intention.ts'
import { requirementHolds, unmetRequirement, type TokenExplainer, type TokenReader } from './jwt.ts'
import { judgePath } from '../match/path.ts'
import { defaultPartition, partitionOf } from '../names/partition-name.ts'
import { decidingSource, nameKey, type NamedSource } from '../names/service-name.ts'
import { otherReadings, type Limited, type Reading } from '../match/overrides.ts'
import { limitedBy, Permissions, unmatched, unproven, type PermissionMatch } from './permission.ts'
import type { HttpFacts } from '../match/http-facts.ts'
import { parseSpiffeId, realmOf, type Identity } from '../names/spiffe.ts'

export interface Principal {
  uri: string
  /** Local name of the peer that has the caller's trust domain and partition; empty for the local cluster. */
  peer: string
  /** Set for a caller in another partition of the local cluster. */
  partition?: string
  identity: Identity
}

export interface Decision {
  allow: boolean
  /**
   * What decided. `identity` means that the caller is not a service, so no intention can name it. `peer-default` is the default denial of
   * callers from peers, and also of callers from other partitions.
   */
  reason: 'intention' | 'default' | 'peer-default' | 'identity'
  /** The intention that matched, such as `web => api`, `peer:east/web => api` or `partition:b/web => api`; empty if none did. */
  rule: string
  /** Index of the L7 permission that decided, if one did. */
  permission?: number
  /** The request would be allowed, but its path is malformed: answer 400. */
  malformed?: boolean
  /** The request would be denied, but the intention is in audit mode: it is counted, logged and allowed. */
  audited?: boolean
  /** Set if the request lacks a required JWT. */
  unproven?: boolean
  /** The caller's certificate has expired since its connection was opened. */
  expired?: boolean
}

export interface AuthorizeContext {
  localTrustDomain: string
  /** The proxy's own partition; absent for `default`. */
  localPartition?: string | undefined
  /** Other partitions of the local cluster whose callers may connect. Intention sources of any other partition never match. */
  partitions?: readonly string[] | undefined
  /**
   * Peers whose callers may connect and whose trust bundle is known, by realm (trust domain and partition). Sources of other peers never
   * match. Entries in the local trust domain are ignored.
   */
  peers: ReadonlyMap<string, { peer: string; trustDomain: string; exportedPartition: string }>
  defaultAction: 'allow' | 'deny'
  /** Local callers that are denied if no intention matches them, even if `defaultAction` is `allow`. */
  deniedByDefault?: readonly string[] | undefined
  /** True if the service speaks HTTP or gRPC. Otherwise, a source with L7 permissions denies. */
  httpLike: boolean
}

export interface Authorizer {
  /** Authorizes one caller. Without `request`, it decides about a connection (L4), where L7 permissions deny. */
  authorize(principal: Principal, request: HttpFacts | undefined, tokens?: TokenReader): Decision
  /** Parses the URI of a verified certificate into an identity. Returns undefined if that identity may not connect. */
  identify(uri: string): Principal | undefined
  /**
   * Authorizes a TLS client that may be forwarding the call of another caller. Only a mesh gateway of this proxy's partition may forward
   * calls, and only those from a peer cluster. The first element of `xfcc` (the first X-Forwarded-Client-Cert line) then identifies the
   * caller. For any other TLS client, `xfcc` is ignored.
   */
  authorizeForwarded(tlsPeer: Principal, xfcc: string | undefined, request: HttpFacts | undefined, tokens?: TokenReader): Decision
  /** Returns the intention source that applies to a caller; undefined if the default action applies. */
  sourceOf(principal: Principal): Source | undefined
  /** Explains how `authorize` decides about a request. For diagnostics. */
  explain(principal: Principal, request: HttpFacts, tokens?: TokenExplainer): RuleView
  /**
   * Lists which source applies to which caller, for a proxy such as Envoy that evaluates the rules itself. The proxy's own partition is
   * first.
   */
  callerRules(): CallerRules[]
}

/** The rules for the callers of one partition of one trust domain. */
export interface CallerRules {
  trustDomain: string
  peer: string
  partition: string
  /** Whether to allow callers that no intention source matches, and requests that no L7 permission matches. */
  defaultAllow: boolean
  /**
   * Intention sources by caller name. Names that differ only in case are grouped in one element. Its `others` is the source for callers
   * whose spelling of the name is not in `spellings`.
   */
  named: { spellings: Map<string, Source>; others: Source | undefined }[]
  otherwise: Source | undefined
}

/** The rule that applies to a caller. */
export interface RuleView {
  /** `web => api`: the first source that matches the caller; empty if none does. */
  rule: string
  /** Describes the JWT requirement that applies to every caller, if this request does not meet it. */
  unmet: string | undefined
  /** The result of matching each L7 permission; empty if there are no permissions, or if the path is malformed. */
  permissions: PermissionMatch[]
  /** Set if the request is allowed as sent, but not as its app may understand it. It has no `reading` if an override is ambiguous. */
  override?: { reading?: Reading } | undefined
}

type Source = Intentions['sources'][number]

/** A compiled source, or the default. */
interface Rule {
  name: string
  source: Source | undefined
  permissions: Permissions | undefined
  /** Set if the permissions limit paths or methods. */
  limited: Limited | undefined
  /** The decision if the source has no L7 permissions, or if none of them matches. */
  decision: Decision
  /** Decision for a connection without a request, to which permissions cannot be applied. */
  connection: Decision
  malformed: Decision
  byPermission: readonly Decision[]
  /** A JWT that every caller must present, in addition to being allowed. */
  requires: JwtRequirement | undefined
  /** The decision for callers that lack the required JWT. */
  unproven: Decision
  /**
   * Set if the source expires. From `atMs` on (wall clock), the caller gets `denial`. This covers the time until a timer replaces the
   * expired source with a deny source.
   */
  expiry: { atMs: number; denial: Decision } | undefined
}

interface NamedRule extends NamedSource {
  rule: Rule
}

/** The rules for callers of one partition of one trust domain. */
interface Side {
  trustDomain: string
  peer: string
  partition: string
  defaultAllow: boolean
  /** Rules by lower-case caller name. */
  named: Map<string, NamedRule[]>
  /** Cached decisions by the exact name of the caller. */
  known: Map<string, Rule>
  otherwise: Rule
  /** The callers in `deniedByDefault`, by lower-case name, and the rules that apply to them. */
  strict?: { callers: ReadonlySet<string>; side: Side }
}

const foreignDefault: Decision = { allow: false, reason: 'peer-default', rule: '' }
const partitionPrefix = names.partitionSource('')

/** The callers of one partition of one trust domain. */
interface Origin {
  /** The value of `peer` in the intention sources for these callers. */
  key: string
  peer: string
  trustDomain: string
  partition: string
}

/** The places that callers may come from. */
interface Origins {
  /** The proxy's own partition, which is also the first of `all`. */
  own: Origin
  of(realm: string): Origin | undefined
  all(): Origin[]
}

/** The rules for another partition or a peer are compiled when its first caller arrives, so that a change costs little with many peers. */
export function compileIntentions(sources: readonly Source[], context: AuthorizeContext): Authorizer {
  const { localTrustDomain, localPartition = defaultPartition } = context
  const local = new Map<string, Origin>()
  for (const partition of [localPartition, ...(context.partitions ?? [])]) {
    const realm = realmOf(localTrustDomain, partition)
    const key = local.size === 0 ? '' : names.partitionSource(partition)
    if (!local.has(realm)) local.set(realm, { key, peer: '', trustDomain: localTrustDomain, partition })
  }
  const ofPeer = (realm: string): Origin | undefined => {
    const { peer, trustDomain = localTrustDomain, exportedPartition } = context.peers.get(realm) ?? {}
    return peer && trustDomain !== localTrustDomain
      ? { key: peer, peer, trustDomain, partition: partitionOf(exportedPartition) }
      : undefined
  }
  const origins: Origins = {
    own: local.values().next().value!,
    of: realm => local.get(realm) ?? ofPeer(realm),
    all: () => [...local.values(), ...[...context.peers.keys()].flatMap(realm => ofPeer(realm) ?? [])],
  }
  const blocks = blocksByPeer.of(sources)
  return new CompiledAuthorizer(origins, origin =>
    sideOf(
      origin,
      blocks.flatMap(byPeer => byPeer.get(origin.key) ?? []),
      context,
    ),
  )
}

/** The rule that applies to one caller. */
export interface CallerRule {
  /** Undefined if the default applies. */
  source: Source | undefined
  /** Which well-formed requests the rule allows until it expires. */
  requests: 'all' | 'some' | 'none'
  /** True if audit mode lets requests through that the rule denies. */
  isAudited: boolean
  authorize: (request: HttpFacts | undefined, tokens?: TokenReader) => Decision
}

type RuleContext = Pick<AuthorizeContext, 'defaultAction' | 'deniedByDefault' | 'httpLike'>

/**
 * Compiles the sources of one origin as `compileIntentions` does, for callers that are known by name instead of by certificate. `key` is
 * the value of `peer` in these sources.
 */
export function compileOrigin(sources: readonly Source[], key: string, context: RuleContext): (caller: string) => CallerRule {
  const side = sideOf({ key, peer: '', trustDomain: '', partition: '' }, sources, context)
  const known = new Map<Rule, CallerRule>()
  return caller => {
    const rule = ruleFor(caller, side)
    if (!known.has(rule)) known.set(rule, callerRule(rule, context.httpLike))
    return known.get(rule)!
  }
}

function callerRule(rule: Rule, httpLike: boolean): CallerRule {
  const needsToken = rule.requires !== undefined || rule.source?.permissions?.some(each => each.jwt)
  const possible = httpLike ? [rule.decision, ...rule.byPermission, ...(needsToken ? [rule.unproven] : [])] : [rule.connection]
  return {
    source: rule.source,
    requests: possible.every(each => each.allow) ? 'all' : possible.some(each => each.allow) ? 'some' : 'none',
    isAudited: possible.some(each => each.audited),
    authorize: (request, tokens) => decide(rule, request, tokens),
  }
}

function sideOf({ key, peer, trustDomain, partition }: Origin, sources: readonly Source[], context: RuleContext): Side {
  const sideWith = (decision: Decision) => {
    const side: Side = {
      peer,
      trustDomain,
      partition,
      defaultAllow: decision.allow,
      named: new Map(),
      known: new Map(),
      otherwise: plainRule(decision),
    }
    compileSide(side, sources, context)
    return side
  }
  if (key !== '') return sideWith(foreignDefault)
  const localDefault: Decision = { allow: context.defaultAction === 'allow', reason: 'default', rule: '' }
  const own = sideWith(localDefault)
  if (context.deniedByDefault)
    own.strict = { callers: new Set(context.deniedByDefault.map(nameKey)), side: sideWith({ ...localDefault, allow: false }) }
  return own
}

const blocksByPeer = new BlockCache(groupByPeer)

export function groupByPeer(sources: readonly Source[]): Map<string, Source[]> {
  return Map.groupBy(sources, each => each.peer ?? '')
}

/** Adds sources in order of precedence. After the first `*`, no further source can match. */
function compileSide(side: Side, list: readonly Source[], context: RuleContext): void {
  const precedence = (source: Source) => precedenceOf(source.name, source.destination)
  for (const source of list.toSorted((a, b) => precedence(b) - precedence(a))) {
    if (source.name === '*') {
      side.otherwise = { ...compileSource(source, side.otherwise.decision, context.httpLike), source, expiry: expiryOf(source) }
      return
    }
    const { name, action, permissions } = source
    const group = side.named.get(nameKey(name)) ?? []
    const rule = { ...compileSource(source, side.otherwise.decision, context.httpLike), source, expiry: expiryOf(source) }
    side.named.set(nameKey(name), [...group, { name, precedence: precedence(source), action, permissions, rule }])
  }
}

function expiryOf(source: Source): Rule['expiry'] {
  return source.expiresAt ? { atMs: expiryMsOf(source), denial: { allow: false, reason: 'intention', rule: ruleOf(source) } } : undefined
}

function ruleFor(caller: string, side: Side): Rule {
  const known = side.known.get(caller)
  if (known !== undefined) return known
  const rule = side.strict?.callers.has(nameKey(caller))
    ? ruleFor(caller, side.strict.side)
    : (namedRule(caller, side.named.get(nameKey(caller)) ?? [], side) ?? side.otherwise)
  if (side.known.size >= authorizerLimits.maxKnownCallers) side.known.clear()
  side.known.set(caller, rule)
  return rule
}

function namedRule(caller: string, group: readonly NamedRule[], { otherwise }: Side): Rule | undefined {
  return decidingSource(caller, group, otherwise.permissions === undefined && otherwise.connection.allow)?.rule
}

function plainRule(decision: Decision, name = '', requires?: JwtRequirement, unproven: Decision = decision): Rule {
  const malformed = { ...decision, allow: false, malformed: true }
  const connection = requires === undefined ? decision : unproven
  return {
    name,
    source: undefined,
    permissions: undefined,
    limited: undefined,
    decision,
    connection,
    malformed,
    byPermission: [],
    requires,
    unproven,
    expiry: undefined,
  }
}

/** The name of a source in decisions. */
export function ruleOf({ peer, name, destination }: Pick<Source, 'peer' | 'name' | 'destination'>): string {
  const origin = !peer ? '' : peer.startsWith(partitionPrefix) ? `${peer}/` : `peer:${peer}/`
  return `${origin}${name} => ${destination}`
}

/** Creates all decision objects once, so that authorizing allocates nothing. */
function compileSource(source: Source, fallback: Decision, httpLike: boolean): Rule {
  const rule = ruleOf(source)
  const deciding = (allow: boolean, more: Partial<Decision> = {}): Decision => {
    const decision: Decision = { allow, reason: 'intention', rule, ...more }
    // In audit mode, a source denies nothing.
    return source.audit === true && !allow ? { ...decision, allow: true, audited: true } : decision
  }
  const denied = deciding(false)
  const withoutToken = deciding(false, { unproven: true })
  if (source.permissions === undefined || source.permissions.length === 0) {
    return plainRule(source.action === 'allow' ? deciding(true) : denied, rule, source.jwt, withoutToken)
  }
  if (!httpLike) return plainRule(denied, rule)
  const permissions = new Permissions(source.permissions, fallback.allow)
  return {
    name: rule,
    source,
    permissions,
    limited: limitedBy(source.permissions),
    decision: fallback,
    connection: denied,
    malformed: { allow: false, reason: 'intention', rule, malformed: true },
    byPermission: permissions.allows.map((allow, permission) => deciding(allow, { permission })),
    requires: source.jwt,
    unproven: withoutToken,
    expiry: undefined,
  }
}

/** Returns the reason that is sent to a denied caller. Only callers in the proxy's own partition learn which intention denied them. */
export function toldOf({ reason, rule, permission, unproven: needsToken }: Decision): string | undefined {
  if (reason === 'default') return 'no intention; default deny'
  if (reason !== 'intention' || rule.startsWith('peer:') || rule.startsWith(partitionPrefix)) return undefined
  const why = needsToken ? ', a token is needed' : permission === undefined ? '' : `, permission ${permission}`
  // The text goes into a header, but service names may contain non-ASCII characters.
  return `${rule}${why}`.replace(/[^ -~]/g, '?')
}

const unknownCaller: Decision = { allow: false, reason: 'identity', rule: '' }
const forUnknownCaller = plainRule(unknownCaller)
const forPeers = plainRule(foreignDefault)

/** Maximum number of callers that an authorizer caches. The cache is cleared when it is full. */
export const authorizerLimits = { maxKnownCallers: 1024 } as const

class CompiledAuthorizer implements Authorizer {
  readonly #origins: Origins
  readonly #compile: (origin: Origin) => Side
  readonly #own: Side
  /** The rules that have been compiled so far, by trust domain and then by partition. */
  readonly #byRealm = new Map<string, Map<string, Side>>()
  /** Cache of parsed identities by URI. Parsing costs more than authorizing, and few callers send most requests. */
  readonly #known = new Map<string, Principal>()

  constructor(origins: Origins, compile: (origin: Origin) => Side) {
    this.#origins = origins
    this.#compile = compile
    this.#own = this.#sideFor(origins.own)
  }

  authorize(principal: Principal, request: HttpFacts | undefined, tokens?: TokenReader): Decision {
    return decide(this.#ruleOf(principal), request, tokens)
  }

  explain(principal: Principal, request: HttpFacts, tokens?: TokenExplainer): RuleView {
    const rule = this.#ruleOf(principal)
    const { name, requires, permissions } = rule
    const path = judgePath(request.path)
    const override = rule.limited && decideAsSent(rule, request, tokens).allow && refusedOverride(rule, request, tokens)
    return {
      rule: name,
      unmet: requires && unmetRequirement(requires, tokens),
      permissions: (path && permissions?.explain(request, path, tokens)) ?? [],
      ...(override && { override }),
    }
  }

  sourceOf(principal: Principal): Source | undefined {
    return this.#ruleOf(principal).source
  }

  callerRules(): CallerRules[] {
    return this.#origins.all().map(origin => {
      const side = this.#sideFor(origin)
      const named = [...side.named.values()].map(group => ({
        spellings: new Map(group.map(({ name }) => [name, namedRule(name, group, side)!.source!])),
        others: namedRule('', group, side)?.source,
      }))
      const { trustDomain, peer, partition, defaultAllow, otherwise } = side
      return { trustDomain, peer, partition, defaultAllow, named, otherwise: otherwise.source }
    })
  }

  #sideOf(identity: Identity): Side | undefined {
    const partition = identity.kind === 'server' ? defaultPartition : identity.partition
    const own = this.#own
    if (identity.trustDomain === own.trustDomain && partition === own.partition) return own
    const known = this.#byRealm.get(identity.trustDomain)?.get(partition)
    if (known !== undefined) return known
    const origin = this.#origins.of(realmOf(identity.trustDomain, partition))
    return origin?.trustDomain === identity.trustDomain && origin.partition === partition ? this.#sideFor(origin) : undefined
  }

  #sideFor(origin: Origin): Side {
    const partitions = this.#byRealm.get(origin.trustDomain) ?? new Map<string, Side>()
    const side = partitions.get(origin.partition) ?? this.#compile(origin)
    this.#byRealm.set(origin.trustDomain, partitions.set(origin.partition, side))
    return side
  }

  #ruleOf({ identity, peer }: Principal): Rule {
    const side = this.#sideOf(identity)
    if (side === undefined || side.peer !== peer || identity.kind !== 'service') return forUnknownCaller
    if (identity.namespace !== 'default') return side.peer === '' ? forUnknownCaller : forPeers
    return ruleFor(identity.service, side)
  }

  identify(uri: string): Principal | undefined {
    const known = this.#known.get(uri)
    if (known !== undefined) return known
    const identity = parseSpiffeId(uri)
    const side = identity && this.#sideOf(identity)
    if (identity === undefined || side === undefined) return undefined
    const principal: Principal = { uri, peer: side.peer, identity }
    if (side.peer === '' && side !== this.#own) principal.partition = side.partition
    if (this.#known.size >= authorizerLimits.maxKnownCallers) this.#known.clear()
    this.#known.set(uri, principal)
    return principal
  }

  authorizeForwarded(tlsPeer: Principal, xfcc: string | undefined, request: HttpFacts | undefined, tokens?: TokenReader): Decision {
    if (!isOwnGateway(tlsPeer)) return this.authorize(tlsPeer, request, tokens)
    const uri = xfcc === undefined ? undefined : forwardedUri(xfcc)
    const caller = uri === undefined ? undefined : this.identify(uri)
    if (caller === undefined || caller.peer === '' || this.#sideOf(tlsPeer.identity) !== this.#own) return unknownCaller
    return this.authorize(caller, request, tokens)
  }
}

/** True for a mesh gateway of the proxy's own partition, the only caller whose X-Forwarded-Client-Cert is believed. */
export function isOwnGateway({ identity, peer, partition }: Principal): boolean {
  return identity.kind === 'mesh-gateway' && peer === '' && partition === undefined
}

function decide(rule: Rule, request: HttpFacts | undefined, tokens: TokenReader | undefined): Decision {
  const decision = decideAsSent(rule, request, tokens)
  if (rule.limited === undefined || request === undefined || !decision.allow) return decision
  return refusedOverride(rule, request, tokens)?.decision ?? decision
}

/** Authorizes each other way in which the app may understand the request, and returns the first that is denied. */
function refusedOverride(rule: Rule, request: HttpFacts, tokens?: TokenReader): { decision: Decision; reading?: Reading } | undefined {
  const readings = otherReadings(request, rule.limited!)
  // The decision for a connection is the source's plain denial, which respects audit mode.
  if (readings === undefined) return { decision: rule.connection }
  for (const reading of readings) {
    const { headers, authority } = request
    const facts = { method: reading.method, path: reading.path, headers, ...(authority !== undefined && { authority }) }
    const decision = decideAsSent(rule, facts, tokens)
    if (decision.malformed) return { decision: rule.connection }
    if (!decision.allow || decision.audited) return { decision, reading }
  }
  return undefined
}

function decideAsSent(rule: Rule, request: HttpFacts | undefined, tokens: TokenReader | undefined): Decision {
  if (rule.expiry !== undefined && Date.now() >= rule.expiry.atMs) return rule.expiry.denial
  if (request === undefined) return rule.connection
  if (rule.requires !== undefined && !requirementHolds(rule.requires, tokens)) return rule.unproven
  if (rule.permissions === undefined && !rule.decision.allow) return rule.decision
  const path = judgePath(request.path)
  if (path === undefined) return rule.malformed
  if (rule.permissions === undefined) return rule.decision
  const permission = rule.permissions.judge(request, path, tokens)
  if (permission === unproven) return rule.unproven
  return permission === unmatched ? rule.decision : rule.byPermission[permission]!
}

/**
 * Returns the URI in the first element of X-Forwarded-Client-Cert, by the rules of Consul's sidecars: `;URI=` must be the element's last
 * field, unquoted, and not its only one. Otherwise the header names no caller, and the result is undefined.
 */
export function forwardedUri(xfcc: string): string | undefined {
  if (xfcc !== lastForwarded.xfcc) lastForwarded = { xfcc, uri: parseForwardedUri(xfcc) }
  return lastForwarded.uri
}

/** Each request asks several times, and consecutive requests often have the same caller. */
let lastForwarded: { xfcc: string; uri: string | undefined } = { xfcc: '', uri: undefined }

function parseForwardedUri(xfcc: string): string | undefined {
  const comma = xfcc.indexOf(',')
  const first = comma === -1 ? xfcc : xfcc.slice(0, comma)
  const at = first.lastIndexOf(';URI=')
  if (at <= 0) return undefined
  const uri = first.slice(at + ';URI='.length)
  return /^[^;"\s]+$/.test(uri) ? uri : undefined
}
