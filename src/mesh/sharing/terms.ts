/**
 * Terms are what an exporting cluster tells a peer about that peer's shares (exports plus intentions): which callers may call which
 * services, with which limits and until when. The exporter lists only what it allows that peer to call among the services exported to it.
 * It reveals no denial, header value, JWT claim or other peer. The importer remembers which shares have ended, so the exporter need not
 * name them.
 */
import * as z from 'zod'
import { visible } from '../../lib/text/escaped-text.ts'
import { PeerLimit, Quota, quotaText } from '../config/quotas.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { termsLine } from './terms-line.ts'

export const termsLimits = {
  /** Maximum size of one peer's terms as JSON, which the importer stores in the record of the peering. */
  bytes: 256 * 1024,
  /** How many ended shares the importer remembers, and (below) for how long. */
  ended: 500,
  endedMs: 30 * 86_400_000,
} as const

const name = z.string().max(256)
const time = z.iso.datetime()

const Requests = z.object({
  /** `/v1`, `/v1/*` or `~REGEX`. Absent for any path. */
  path: z.string().optional(),
  methods: z.array(name).optional(),
  needsHeader: z.boolean().optional(),
  needsJwt: z.boolean().optional(),
})

export const Grant = z.object({
  service: name,
  protocol: z.enum(['tcp', 'http', 'http2', 'grpc']).catch('tcp'),
  /** The calling service. `*` stands for the importer's services that have no grant of their own. */
  caller: name,
  /** Absent if all requests are allowed. */
  requests: z.array(Requests).optional(),
  /** True if the exporter's routes refuse some of these requests. */
  dependsOnRoute: z.boolean().optional(),
  limits: Quota.optional(),
  expiresAt: time.optional(),
  /** For `*`: the callers that it does not cover, because their own shares have expired. */
  exceptExpired: z.array(name).optional(),
})
export type Grant = z.infer<typeof Grant>

/** Terms as the exporting peer sends them. */
export const Terms = z.object({
  grants: z.array(Grant),
  /**
   * The times at which shares with this peer have expired; the shares are not named. With these times, the importer can tell an expiry from
   * a withdrawal, even if its own clock is wrong.
   */
  expiries: z.array(time),
  peerLimits: PeerLimit.omit({ peer: true }).optional(),
  /** True if some grants exceeded the size limit and were left out, so a missing grant does not mean that its share has ended. */
  isPartial: z.boolean().optional(),
})
export type Terms = z.infer<typeof Terms>

export interface EndedShare extends Pick<Grant, 'service' | 'protocol' | 'caller'> {
  how: 'expired' | 'withdrawn'
  /** RFC 3339. For a withdrawal, when this cluster learned of it. */
  at: string
}

type Share = Grant | EndedShare

/** Terms as the importer stores them. */
export type KnownTerms = Omit<Terms, 'expiries'> & { ended: EndedShare[] }

/**
 * Merges new terms into the stored ones, and records the shares that `before` had and `next` lacks as ended. A caller whose own grant is
 * replaced by `*` has lost nothing, unless an expired share still denies it.
 */
export function rememberTerms(before: KnownTerms | undefined, { expiries, ...next }: Terms, nowMs: number): KnownTerms {
  const keyOf = ({ service, caller }: Pick<Grant, 'service' | 'caller'>) => JSON.stringify([nameKey(service), caller])
  const granted = new Map(next.grants.map(each => [keyOf(each), each]))
  const expired = new Set(expiries)
  const lost = (next.isPartial ? [] : (before?.grants ?? [])).map(({ service, protocol, caller, expiresAt = '' }): EndedShare => {
    const now = new Date(nowMs).toISOString().replace(/\.\d+/, '')
    return expired.has(expiresAt)
      ? { service, protocol, caller, how: 'expired', at: expiresAt }
      : { service, protocol, caller, how: 'withdrawn', at: now }
  })
  const ended = [...(before?.ended ?? []).filter(each => nowMs - Date.parse(each.at) < termsLimits.endedMs), ...lost].filter(each => {
    const forAll = granted.get(keyOf({ ...each, caller: '*' }))
    return !granted.has(keyOf(each)) && (!forAll || (each.how === 'expired' && (forAll.exceptExpired?.includes(each.caller) ?? true)))
  })
  return { ...next, ended: ended.slice(-termsLimits.ended) }
}

/** The grant or the ended share that applies to a caller. An entry for the caller's own name takes precedence over `*`. */
export function shareOf(terms: KnownTerms | undefined, service: string, caller: string): Share | undefined {
  const all = sharesOf(terms, service)
  return all.find(each => each.caller === caller) ?? all.find(each => each.caller === '*')
}

function sharesOf(terms: KnownTerms | undefined, service: string): readonly Share[] {
  return sharesByService(terms).get(nameKey(service)) ?? []
}

const byService = new WeakMap<KnownTerms, Map<string, Share[]>>()

/** Groups the shares by the `nameKey` of their service. The terms must not be modified afterwards. */
export function sharesByService(terms: KnownTerms | undefined): ReadonlyMap<string, readonly Share[]> {
  if (terms === undefined) return new Map()
  if (!byService.has(terms))
    byService.set(
      terms,
      Map.groupBy([...terms.grants, ...terms.ended], each => nameKey(each.service)),
    )
  return byService.get(terms)!
}

/**
 * True if the terms prove that the peer denies all calls of the caller to the service. A peer's default policy never admits other clusters,
 * and the terms include audit mode and routes, so only a grant can admit a caller. Missing or partial terms prove nothing.
 */
export function lacksShare(terms: KnownTerms | undefined, service: string, caller: string): boolean {
  if (terms === undefined || terms.isPartial) return false
  const covers = (grant: Grant) => (grant.caller === '*' ? !grant.exceptExpired?.includes(caller) : isSameName(grant.caller, caller))
  return !sharesOf(terms, service).some(each => !('how' in each) && covers(each))
}

/** Returns the protocol that the terms state for a service, or `tcp` if they do not name the service. */
export function protocolIn(terms: KnownTerms | undefined, service: string): string {
  return sharesOf(terms, service)[0]?.protocol ?? 'tcp'
}

export function endedShareOf(terms: KnownTerms | undefined, service: string, caller: string): EndedShare | undefined {
  const found = terms?.ended.length ? shareOf(terms, service, caller) : undefined
  return found && 'how' in found ? found : undefined
}

/** Describes how a share ended. The only text from the peer is a validated time, so the result is safe in a header or a log line. */
export function endText({ how, at }: Pick<EndedShare, 'how' | 'at'>, peer: string): string {
  return how === 'expired' ? `the share expired at ${at}` : `${peer} withdrew the share at ${at}`
}

export function endAdvice({ how }: Pick<EndedShare, 'how'>, peer: string): string {
  return `ask the operator of ${peer} to ${how === 'expired' ? 'renew it' : 'share it again'}`
}

/** Describes the quotas at which the peer refuses a caller's calls: that of its share, and that of this whole cluster. */
export function quotasText(terms: KnownTerms | undefined, service: string, caller: string): string {
  const share = shareOf(terms, service, caller)
  const [own, ofCluster] = [share && !('how' in share) && quotaText(share.limits), quotaText(terms?.peerLimits)]
  return [own && `${own} for ${caller}`, ofCluster && `${ofCluster} for this whole cluster`].filter(Boolean).join('; ')
}

/** Describes a caller's terms. Returns undefined if they are unknown, or if the share has ended. */
export function termsText(terms: KnownTerms | undefined, service: string, caller: string): string | undefined {
  const share = shareOf(terms, service, caller)
  if (share === undefined) return terms && !terms.isPartial ? `its terms list no share of ${service} for ${caller}` : undefined
  if ('how' in share) return undefined
  const whom = share.caller === '*' ? `all our services, unless it denies ${caller}` : caller
  return `its terms for ${whom}: ${termsLine(requestsText(share), quotaText(share.limits), share.expiresAt)}`
}

/** Which requests a grant allows, in a few words. The peer has written the paths, so their control characters are escaped. */
export function requestsText({ requests, dependsOnRoute }: Grant): string {
  const texts = requests?.map(({ methods, path, needsHeader, needsJwt }) =>
    [methods?.join('|'), path, needsHeader && '(by header)', needsJwt && '(with JWT)'].filter(Boolean).join(' '),
  )
  return `${dependsOnRoute ? 'part of: ' : ''}${texts ? visible(texts.join(', ')) : 'all'}`
}
