/**
 * Computes the terms that an exporter sends to a peer (sharing/terms.ts) from the peer's effective access. They reveal no denial, route,
 * header value, JWT claim or other peer.
 */
import { sourcesFrom, type Access } from '../authorization/effective-access.ts'
import type { IntentionSource, ServiceIntentions } from '../config/intention-entry.ts'
import type { PeerLimit } from '../config/quotas.ts'
import { nameKey } from '../names/service-name.ts'
import type { DiscoveryChain } from '../routing/discovery-chain.ts'
import { expiryOf, hasExpired, wasDenied } from '../sharing/share-state.ts'
import { pathText } from '../sharing/shares.ts'
import { Grant, termsLimits, type Terms } from '../sharing/terms.ts'
import { allowingPermissions, PartnerAccess, type NameAccess } from './partner-access.ts'

export interface ExportedName {
  name: string
  protocol: string
  chain: DiscoveryChain | undefined
}

export function termsFor(
  peer: string,
  exported: readonly ExportedName[],
  intentions: readonly ServiceIntentions[],
  limit: PeerLimit | undefined,
): Terms {
  const entries = new Map(intentions.map(each => [nameKey(each.name), each]))
  const all = exported.flatMap(({ name, protocol, chain }) => {
    // A share stays in the terms until a server has recorded its expiry, so that the importer does not mistake the expiry for a withdrawal.
    const access = new PartnerAccess(
      { intentions: each => entries.get(nameKey(each)), protocol: () => protocol, chain: () => chain },
      { nowMs: 0 },
    )
    const callers = access.ofOrigin({ peer }, name)
    return callers.filter(isGranted).map((each): Grant => ({
      service: name,
      protocol: Grant.shape.protocol.parse(protocol),
      caller: each.caller.name,
      requests: requestsOf(each.exact ?? commonRule(each)),
      dependsOnRoute: !each.exact || undefined,
      limits: each.limits,
      expiresAt: utc(each.expiresAt),
      exceptExpired: each.caller.name === '*' ? callers.filter(hasEndedByExpiry).map(({ caller }) => caller.name) : undefined,
    }))
  })
  const expiries = expiriesOf(intentions.flatMap(each => sourcesFrom(each, { peer })))
  let room = termsLimits.bytes - JSON.stringify(expiries).length - 1024
  const grants = all.filter(each => (room -= new TextEncoder().encode(JSON.stringify(each)).length + 1) >= 0)
  const { peer: _name, ...peerLimits } = limit ?? {}
  return { grants, expiries, ...(limit && { peerLimits }), ...(grants.length < all.length && { isPartial: true }) }
}

/** A caller that only a wildcard allows gets no grant of its own, because its name may come from a denial. */
function isGranted({ caller, routes }: NameAccess): boolean {
  return routes.some(({ isOpen, rules }) => isOpen && rules.some(({ source }) => source?.name === caller.name))
}

/** True if the expiry of a share with this very caller refuses its calls. The peer has known that share, so its name reveals no denial. */
function hasEndedByExpiry({ caller, isOpen, routes }: NameAccess): boolean {
  const sources = isOpen ? [] : routes.flatMap(each => each.rules.flatMap(rule => rule.source ?? []))
  return sources.some(each => each.name === caller.name && hasExpired(each) && !wasDenied(each))
}

/** Returns a rule that limits the requests on all open routes, as the caller sends them, if there is one. */
function commonRule({ routes }: NameAccess): Access | undefined {
  const rules = routes
    .filter(each => each.isOpen)
    .map(({ rules: [first], atTarget, editsRequests }) => (first === atTarget && editsRequests ? undefined : first))
  return rules.every(each => each?.source?.destination === rules[0]?.source?.destination) ? rules[0] : undefined
}

function requestsOf(rule: Access | undefined): Grant['requests'] {
  if (rule?.requests !== 'some') return undefined
  const { jwt: ofEntry, audit } = rule.source!
  const requests = allowingPermissions(rule).map(({ http = {}, jwt = ofEntry }) => ({
    path: pathText(http) || undefined,
    methods: http.methods,
    needsHeader: Boolean(http.header?.length) || undefined,
    needsJwt: (jwt !== undefined && !audit) || undefined,
  }))
  return requests.length > 0 ? requests : [{ needsJwt: true }]
}

function expiriesOf(sources: readonly IntentionSource[]): string[] {
  return [...new Set(sources.filter(hasExpired).flatMap(each => utc(expiryOf(each)) ?? []))].sort().slice(-termsLimits.ended)
}

function utc(text: string | undefined): string | undefined {
  const ms = Date.parse(text ?? '')
  return Number.isNaN(ms) ? undefined : new Date(ms).toISOString().replace('.000Z', 'Z')
}
