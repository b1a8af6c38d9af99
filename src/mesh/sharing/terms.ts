/**
 * Terms are what an exporting cluster tells a peer about that peer's shares (exports plus intentions): which callers may call which
 * services, with which limits and until when. The exporter lists only what it allows that peer to call among the services exported to it.
 * It reveals no denial, header value, JWT claim or other peer. The importer remembers which shares have ended, so the exporter need not
 * name them.
 */
import * as z from 'zod'
import { visible } from '../../lib/text/escaped-text.ts'
import type { IntentionSource, ServiceIntentions } from '../config/intention-entry.ts'
import { PeerLimit, Quota, quotaText } from '../config/quotas.ts'
import { expiryOf, grantsAccess, hasExpired, pathText } from './shares.ts'
import { isSameName, nameKey } from '../names/service-name.ts'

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
  limits: Quota.optional(),
  expiresAt: time.optional(),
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

/** Terms as the importer stores them. */
export type KnownTerms = Omit<Terms, 'expiries'> & { ended: EndedShare[] }

export interface ExportedName {
  name: string
  protocol: string
  /** The services whose intentions authorize calls to this name. The first one that allows a caller supplies that caller's terms. */
  authorizedBy: readonly string[]
}

export function termsFor(
  peer: string,
  exported: readonly ExportedName[],
  intentions: readonly ServiceIntentions[],
  limit: PeerLimit | undefined,
): Terms {
  const entries = new Map(intentions.map(each => [nameKey(each.name), each]))
  // The peer's intention sources for a service, by descending precedence.
  const sourcesAt = (service: string) =>
    [nameKey(service), '*'].flatMap(key => {
      const entry = entries.get(key)
      return entry?.sources.filter(each => each.peer === peer).map(source => ({ source, needsJwt: entry.jwt !== undefined })) ?? []
    })
  const all = exported.flatMap(({ name: service, protocol, authorizedBy }) => {
    const grants = new Map<string, Grant>()
    for (const sources of authorizedBy.map(sourcesAt)) {
      for (const caller of sources.map(each => each.source.name)) {
        const { source, needsJwt } = sources.find(each => each.source.name === caller || each.source.name === '*')!
        // Skip a caller that only a wildcard source allows. Its name may come from a source that denies it, and the peer must not learn of
        // denials.
        if (source.name === caller && grantsAccess(source) && !grants.has(caller))
          grants.set(caller, { service, protocol: Grant.shape.protocol.parse(protocol), caller, ...allowedBy(source, needsJwt) })
      }
    }
    return [...grants.values()]
  })
  const expired = intentions.flatMap(({ sources }) => sources.filter(each => each.peer === peer && hasExpired(each)))
  const expiries = [...new Set(expired.flatMap(each => utc(expiryOf(each)) ?? []))].sort().slice(-termsLimits.ended)
  let room = termsLimits.bytes - JSON.stringify(expiries).length - 1024
  const grants = all.filter(each => (room -= new TextEncoder().encode(JSON.stringify(each)).length + 1) >= 0)
  const { peer: _name, ...peerLimits } = limit ?? {}
  return { grants, expiries, ...(limit && { peerLimits }), ...(grants.length < all.length && { isPartial: true }) }
}

function allowedBy({ permissions = [], limits, expiresAt }: IntentionSource, needsJwt: boolean): Partial<Grant> {
  const requests = permissions
    .filter(each => each.action === 'allow')
    .map(({ http = {}, jwt }) => ({
      path: pathText(http) || undefined,
      methods: http.methods,
      needsHeader: Boolean(http.header?.length) || undefined,
      needsJwt: needsJwt || jwt !== undefined || undefined,
    }))
  return { requests: requests.length > 0 ? requests : needsJwt ? [{ needsJwt }] : undefined, limits, expiresAt: utc(expiresAt) }
}

function utc(text: string | undefined): string | undefined {
  const ms = Date.parse(text ?? '')
  return Number.isNaN(ms) ? undefined : new Date(ms).toISOString().replace('.000Z', 'Z')
}

/**
 * Merges new terms into the stored ones, and records the shares that `before` had and `next` lacks as ended. A caller whose own grant is
 * replaced by `*` has lost nothing, unless the grant expired.
 */
export function rememberTerms(before: KnownTerms | undefined, { expiries, ...next }: Terms, nowMs: number): KnownTerms {
  const keyOf = ({ service, caller }: Pick<Grant, 'service' | 'caller'>) => JSON.stringify([nameKey(service), caller])
  const granted = new Set(next.grants.map(keyOf))
  const expired = new Set(expiries)
  const lost = (next.isPartial ? [] : (before?.grants ?? [])).map(({ service, protocol, caller, expiresAt = '' }): EndedShare => {
    const now = new Date(nowMs).toISOString().replace(/\.\d+/, '')
    return expired.has(expiresAt)
      ? { service, protocol, caller, how: 'expired', at: expiresAt }
      : { service, protocol, caller, how: 'withdrawn', at: now }
  })
  const ended = [...(before?.ended ?? []).filter(each => nowMs - Date.parse(each.at) < termsLimits.endedMs), ...lost].filter(
    each => !granted.has(keyOf(each)) && (each.how === 'expired' || !granted.has(keyOf({ ...each, caller: '*' }))),
  )
  return { ...next, ended: ended.slice(-termsLimits.ended) }
}

/** The grant or the ended share that applies to a caller. An entry for the caller's own name takes precedence over `*`. */
export function shareOf(terms: KnownTerms | undefined, service: string, caller: string): Grant | EndedShare | undefined {
  const all = [...(terms?.grants ?? []), ...(terms?.ended ?? [])].filter(each => isSameName(each.service, service))
  return all.find(each => each.caller === caller) ?? all.find(each => each.caller === '*')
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

/** Describes a caller's terms. Returns undefined if they are unknown, or if the share has ended. */
export function termsText(terms: KnownTerms | undefined, service: string, caller: string): string | undefined {
  const share = shareOf(terms, service, caller)
  if (share === undefined) return terms && !terms.isPartial ? `its terms list no share of ${service} for ${caller}` : undefined
  if ('how' in share) return undefined
  const parts = [requestsText(share), quotaText(share.limits), share.expiresAt && `until ${share.expiresAt}`]
  const whom = share.caller === '*' ? `all our services, unless it denies ${caller}` : caller
  return `its terms for ${whom}: ${parts.filter(Boolean).join('; ')}`
}

/** Which requests a grant allows, in a few words. The peer has written the paths, so their control characters are escaped. */
export function requestsText({ requests }: Grant): string {
  const texts = requests?.map(({ methods, path, needsHeader, needsJwt }) =>
    [methods?.join('|'), path, needsHeader && '(by header)', needsJwt && '(with JWT)'].filter(Boolean).join(' '),
  )
  return texts ? visible(texts.join(', ')) : 'all'
}
