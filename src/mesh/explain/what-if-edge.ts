/**
 * The part of `whatif` for clients of ingress and API gateways. It generates requests at the boundaries of hosts and rules, and computes
 * their outcome under a set of entries.
 */
import type { JwtRequirement } from '../config/intention-entry.ts'
import { routeMatchOf } from '../edge/edge-routes.ts'
import { providersOfListeners, tokenRefusal } from '../edge/edge-tokens.ts'
import type { TokenReader } from '../authorization/jwt.ts'
import type { EdgeListener, EdgeRule } from '../snapshot/edge-listener.ts'
import { chainProtocol, isHttpLike } from '../config/protocol.ts'
import { nameKey } from '../names/service-name.ts'
import { reachedFrom, requestsOf, rulesOf, unrewritten, type BoundaryCase, type Rule } from './boundary-cases.ts'
import { EdgeAdmission, originText, schemeOf, speaks, type AdmittedTarget, type Origin } from './edge-admission.ts'
import { listenersIn, servicesBehind, type EdgeEntry } from './edge-gateways.ts'
import { listenerText, tokensText } from './edge-text.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import { settled, unreachable, type Outcome, type OutcomeCall, type Outcomes, type TargetOutcome } from './outcome.ts'
import { backendNamed } from '../edge/sources.ts'

/** A boundary case at a gateway. Its `destination` is `origin` as text. */
export type EdgeCase = BoundaryCase & { origin: Origin }

/** Computes the outcomes at one gateway under one set of entries. If the set lacks the gateway's entry, the gateway has no listeners. */
export class EdgeOutcomes {
  readonly entries: EntrySet
  readonly listeners: readonly EdgeListener[]
  readonly #outcomes: Outcomes
  readonly #admissions = new Map<number | undefined, EdgeAdmission>()

  constructor({ kind, name }: EdgeEntry, entries: EntrySet, outcomes: Outcomes, services: () => readonly string[]) {
    const entry = entries.get(kind, name)
    this.entries = entries
    this.listeners = entry ? listenersIn(entries, entry, services) : []
    this.#outcomes = outcomes
    for (const each of this.listeners) this.#admissions.set(each.port, new EdgeAdmission(each))
  }

  of(origin: Origin, call: OutcomeCall): Outcome {
    const admission = this.#admissions.get(origin.port)
    if (admission === undefined) return unreachable(`the gateway has no listener on port ${origin.port}`)
    const { listener } = admission
    if (!speaks(listener, origin.scheme)) return unreachable(`${listenerText(listener)} does not speak ${origin.scheme}`)
    if (listener.tls?.certificates.length === 0) return unreachable(`${listenerText(listener)} has no certificate`)
    const admitted = admission.admit(origin, call.request, service => this.#protocolOf(service))
    if (admitted.result === 'redirect') return unreachable('the listener redirects to HTTPS')
    if (admitted.result === 'bad-path') return unreachable('the path is malformed')
    if (admitted.result !== 'routed' || admitted.targets.length === 0) return unreachable('no rule of the gateway leads it to a service')
    const status = tokenRefusal(admitted.needed, call.tokens)
    if (status !== undefined) return { ...unreachable(`the gateway asks for ${tokensText(admitted.needed)}`), verdict: 'deny' }
    const tokens = admitted.needed.length === 0 ? call.tokens : this.#passed(call.tokens)
    return settled(
      admitted.rule.entry,
      admitted.targets.flatMap(each => {
        const targets = this.#targets(each, listener, { ...call, tokens })
        if (admitted.targets.length > 1)
          for (const target of targets) target.percent = Math.round(each.percent * (target.percent ?? 100)) / 100
        return targets
      }),
    )
  }

  /** The gateway removes a token that it has read, unless its provider says to forward it. */
  #passed(tokens: TokenReader | undefined): TokenReader {
    const isRemoved = (name: string) => {
      const entry = providersOfListeners(this.listeners).includes(name) ? this.entries.get('jwt-provider', name) : undefined
      const locations = entry?.locations ?? []
      return locations.length > 0 && locations.every(({ header }) => header !== undefined && header.forward !== true)
    }
    return { claims: name => (isRemoved(name) ? undefined : tokens?.claims(name)) }
  }

  #protocolOf(service: string): string {
    return chainProtocol(this.entries.serviceDefaults(service), this.entries.proxyDefaults())
  }

  #targets({ service, request, refusal }: AdmittedTarget, listener: EdgeListener, call: OutcomeCall): TargetOutcome[] {
    const fails = (text: string): TargetOutcome[] => [{ target: service, verdict: 'unreachable', rule: '', text }]
    if (refusal) return fails(refusal === 'bad-path' ? 'the rewritten path is malformed' : 'it accepts no WebSockets')
    const { name, partition } = backendNamed(service)
    if (partition) return this.#outcomes.of({ ...call, destination: { service: name, peer: '', partition }, request }).targets
    const protocol = this.#protocolOf(service)
    if (isHttpLike(protocol) !== (listener.protocol === 'http')) return fails(`its protocol ${protocol} does not fit the listener`)
    const { targets, text } = this.#outcomes.of({ ...call, destination: { service, peer: '' }, request })
    return targets.length > 0 ? targets : fails(text)
  }
}

/** True if the gateway's listeners differ between the versions, or lead to one of the services in `names` (by `nameKey`). */
export function isAffected(versions: readonly [EdgeOutcomes, EdgeOutcomes], names: ReadonlySet<string>): boolean {
  const reaches = ({ entries, listeners }: EdgeOutcomes) =>
    servicesBehind(listeners).some(service => [...reachedFrom(entries, service).names].some(name => names.has(nameKey(name))))
  return JSON.stringify(versions[0].listeners) !== JSON.stringify(versions[1].listeners) || versions.some(reaches)
}

/** Generates the boundary cases of a gateway. The same case may be yielded more than once. */
export function* edgeCases(gateway: string, versions: readonly EdgeOutcomes[], unsampled: Set<string>): Iterable<EdgeCase> {
  const sets = versions.map(each => each.entries)
  const all = versions.flatMap(each => each.listeners)
  for (const listener of all) {
    const [scheme, port] = [schemeOf(listener), listener.port]
    // Test the hosts that any version has on this port: a listener that redirects has no hosts of its own, and requests for a removed host
    // may now match a wildcard.
    const hosts = all.filter(each => each.port === port).flatMap(each => each.hosts)
    for (const { name, rules } of hosts) {
      const origin = { scheme, port, host: exampleOf(name) }
      const call = { source: { service: gateway, peer: '' }, destination: { service: originText(origin), peer: '' }, origin }
      const ruleSets = scheme === 'tcp' ? [[]] : rules.map(rule => boundariesOf(rule, sets))
      for (const each of ruleSets) for (const request of requestsOf(each, unsampled)) yield { ...call, ...request }
    }
  }
}

function exampleOf(host: string): string {
  return host === '*' ? 'any-host' : host.replace(/:\d+$/, '').replace(/^\*/, 'any').replace(/\*$/, 'consul')
}

/** Returns the gateway rule itself, and its combination with each route and permission of its services. Paths are as a client sends them. */
function boundariesOf({ match, targets, jwt = [] }: EdgeRule, sets: readonly EntrySet[]): Rule[] {
  const withTokens = (more?: JwtRequirement) => {
    const providers = [...jwt, more].flatMap(each => each?.providers ?? [])
    return providers.length > 0 ? { providers } : undefined
  }
  const own: Rule = { ...routeMatchOf(match), jwt: withTokens() }
  const within = targets.flatMap(({ service, rewrite }) =>
    rulesOf(sets, service).flatMap((rule): Rule[] => {
      const hasPath = Boolean(rule.pathExact || rule.pathPrefix || rule.pathRegex)
      const from = match.path.value
      const paths = !hasPath ? [own] : rewrite === undefined ? [rule] : [own, ...unrewritten(rule, from, rewrite)]
      return paths.map(({ pathExact, pathPrefix, pathRegex }) => ({
        ...rule,
        pathExact,
        pathPrefix,
        pathRegex,
        jwt: withTokens(rule.jwt),
        header: [...(own.header ?? []), ...(rule.header ?? [])],
        queryParam: [...(own.queryParam ?? []), ...(rule.queryParam ?? [])],
      }))
    }),
  )
  return [own, ...within]
}

/** Reports replaced or removed certificates as not tested, because config entries do not say which hosts a certificate covers. */
export function certificateGaps(gateway: string, [before, after]: readonly [EdgeOutcomes, EdgeOutcomes]): string[] {
  return after.listeners.flatMap(({ port, tls }) => {
    const former = before.listeners.find(each => each.port === port)?.tls?.certificates ?? []
    const kept = new Set(tls?.certificates.map(each => JSON.stringify(each)))
    const isOther = kept.size > 0 && former.some(each => !kept.has(JSON.stringify(each)))
    return isOther
      ? [`not tested: port ${port} of ${gateway} loses or replaces a certificate; clients refuse one that is not for their host`]
      : []
  })
}
