/**
 * Predicts the outcome of a call from config entries alone: its route, its possible targets, and the intention that applies at each. Used
 * to test entries and to preview changes. Endpoints, health and certificates are ignored. Chains, routes and intentions are compiled once
 * each, by the same functions as in a proxy.
 */
import type { Decision } from '../authorization/authorize.ts'
import { isHttpLike, protocolOf } from '../config/protocol.ts'
import { compileChain } from '../routing/discovery-chain-compiler.ts'
import type { ChainTarget, DiscoveryChain } from '../routing/discovery-chain.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import { consumersIn, isExportedToPartition, withinCluster, withinPartition } from '../routing/exported.ts'
import { afterNormalization, forwarded } from '../routing/forwarded.ts'
import { importDecision, mayImport } from '../authorization/imports.ts'
import type { TokenReader } from '../authorization/jwt.ts'
import { compileRouting, route, type SplitPlan, type ResolverPlan, type RoutingPlan } from '../routing/routing.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import type { ServiceName, Verdict } from './why-report.ts'
import { targetName } from './why-route.ts'
import { relativeTo } from '../config/entry-partition.ts'
import { otherPartition } from '../names/partition-name.ts'
import type { Observed } from '../catalog/kubernetes.ts'
import { shown, isSameName } from '../names/service-name.ts'
import { EffectiveAccess } from '../authorization/effective-access.ts'

/** Data of the cluster that the entries belong to. */
export interface OutcomeContext {
  datacenter: string
  defaultAction: 'allow' | 'deny'
  observed?: Observed
  /** True for a service that has no sidecar, and that no terminating gateway links. */
  isUnlinked?: (service: string) => boolean
  /** Returns the reason why a local service's call cannot reach its target in a peer or another partition, or undefined if none is known. */
  obstacle?: ((entries: EntrySet, call: CallEnds, target: ServiceName) => string | undefined) | undefined
}

export interface CallEnds {
  source: ServiceName
  destination: ServiceName
}

export interface OutcomeCall extends CallEnds {
  request: RouteFacts
  /** Reads the JWT claims of the request. If it is absent, no token is valid. */
  tokens?: TokenReader | undefined
}

export interface TargetOutcome {
  /** Name of the target, such as `api`, `api (v2)` or `api@west`. */
  target: string
  verdict: Verdict
  /** The deciding intention, such as `web => api`; empty if none decided. */
  rule: string
  permission?: number
  text: string
  /** The target's part of a split. */
  percent?: number
  /** The targets that take over if this one fails, in order. One that the caller cannot use has the cause. */
  failover?: string[]
}

export interface Outcome {
  verdict: Verdict
  text: string
  /** The route taken, such as `service-router/api[0]`; empty if there is none. */
  route: string
  targets: TargetOutcome[]
}

const ownDomain = 'this.cluster'

const chainFor = { own: (chain: DiscoveryChain) => chain, peer: withinCluster, partition: withinPartition }

type ChainRouting = { chain: DiscoveryChain; routing: RoutingPlan } | { problem: string }

export class Outcomes {
  readonly access: EffectiveAccess
  readonly #entries: EntrySet
  readonly #context: OutcomeContext
  readonly #routings = new Map<string, ChainRouting>()

  constructor(entries: EntrySet, context: OutcomeContext) {
    this.#entries = entries
    this.#context = context
    this.access = new EffectiveAccess(
      { intentions: name => entries.get('service-intentions', name), protocol: name => this.#protocol(name) },
      context,
    )
  }

  of(asked: OutcomeCall): Outcome {
    const own = this.#entries.partition
    const call = { ...asked, source: relativeTo(asked.source, own), destination: relativeTo(asked.destination, own) }
    const { source, destination, request } = call
    if (destination.peer !== '' || destination.partition) return settled('', [this.#decidedElsewhere(destination, call)])
    if (source.partition && !isExportedToPartition(this.#entries.exports, destination.service, source.partition)) {
      return unreachable(`${destination.service} is not exported to the partition ${source.partition}`)
    }
    const exported = this.#exported(destination.service)
    if (source.peer !== '' && !exported.includes(source.peer)) {
      return unreachable(`${destination.service} is not exported to ${source.peer}`)
    }
    const chainRouting = this.#routing(destination.service, source.peer !== '' ? 'peer' : source.partition ? 'partition' : 'own')
    if ('problem' in chainRouting) return unreachable(chainRouting.problem)
    const taken = route(chainRouting.routing, request)
    if (taken === undefined) return unreachable('no route matches the request')
    const { chain } = chainRouting
    const outcomeAt = (split: SplitPlan | undefined) => {
      const resolver = split?.resolver ?? (taken.next as ResolverPlan)
      const [first = ''] = resolver.targets
      const id = resolver.targets.find(each => !this.#isCutOff(each, chain, call)) ?? first
      const later = resolver.targets.slice(resolver.targets.indexOf(id) + 1).filter(each => chain.targets[each])
      const outcome = this.#target(id, chain, { ...call, request: forwarded(request, taken, split) }, request)
      if (later.length > 0) outcome.failover = later.map(each => this.#failoverText(each, chain, call))
      return outcome
    }
    const takesCalls = ({ resolver }: SplitPlan) => resolver.targets.some(each => !this.#isCutOff(each, chain, call))
    const targets = taken.next.kind === 'split' ? splitOutcomes(taken.next.splits, outcomeAt, takesCalls) : [outcomeAt(undefined)]
    return settled(taken.entry, targets)
  }

  #protocol(service: string): string {
    return protocolOf(this.#entries.serviceDefaults(service), this.#entries.proxyDefaults())
  }

  #exported(service: string): string[] {
    return consumersIn(this.#entries.exports, service)
  }

  #routing(service: string, caller: keyof typeof chainFor): ChainRouting {
    const key = `${caller}/${service}`
    let chainRouting = this.#routings.get(key)
    if (chainRouting === undefined) {
      const localCaller = caller === 'own' ? {} : undefined
      const compiled = compileChain({ service, datacenter: this.#context.datacenter, trustDomain: ownDomain, localCaller }, this.#entries)
      if (compiled.ok) {
        const chain = chainFor[caller](compiled.chain)
        chainRouting = { chain, routing: compileRouting(chain, []) }
      } else chainRouting = { problem: compiled.problem }
      this.#routings.set(key, chainRouting)
    }
    return chainRouting
  }

  #target(id: string, chain: DiscoveryChain, call: OutcomeCall, sent: RouteFacts): TargetOutcome {
    const target = chain.targets[id]
    const name = targetName(chain, id)
    if (target === undefined) {
      const text = call.source.partition
        ? 'callers from another partition cannot be routed out of this one'
        : 'callers from a peer cannot be routed to another cluster'
      return { target: name, verdict: 'unreachable', rule: '', text }
    }
    const { service } = target
    const remote = remoteName(target, chain)
    if (remote) return this.#decidedElsewhere(remote, call)
    if (target.datacenter !== chain.datacenter) return { target: name, verdict: 'unreachable', rule: '', text: 'in another datacenter' }
    if (this.#context.isUnlinked?.(service))
      return { target: name, verdict: 'unreachable', rule: '', text: 'it has no sidecar, and no terminating gateway links it' }
    const httpLike = isHttpLike(this.#protocol(service))
    const { source, tokens } = call
    const normalization = this.#entries.get('mesh', 'mesh')?.http?.incoming?.requestNormalization
    const request = httpLike ? afterNormalization(normalization, call.request) : undefined
    if (typeof request === 'string') return { target: name, verdict: 'deny', rule: '', text: request }
    const caller = { ...source, name: source.service }
    const isRouted = !isSameName(service, chain.serviceName)
    const atName = isRouted ? this.access.acrossRoutes(caller, chain.serviceName)?.authorize(httpLike ? sent : undefined) : undefined
    const decision = atName?.allow === false ? atName : this.access.of(caller, service).authorize(request, tokens)
    return { target: name, ...outcomeOf(decision, source) }
  }

  /** True for a remote target that is not imported or cannot be reached. Proxies fail over from such a target. */
  #isCutOff(id: string, chain: DiscoveryChain, call: CallEnds): boolean {
    const target = chain.targets[id]
    const remote = target && remoteName(target, chain)
    return remote !== undefined && (!this.#isImported(remote, call) || this.#context.obstacle?.(this.#entries, call, remote) !== undefined)
  }

  #failoverText(id: string, chain: DiscoveryChain, call: CallEnds): string {
    if (!this.#isCutOff(id, chain, call)) return targetName(chain, id)
    const { target, text } = this.#decidedElsewhere(remoteName(chain.targets[id]!, chain)!, call)
    return `${target}, which is skipped: ${text}`
  }

  #isImported({ service, peer }: ServiceName, { source }: CallEnds): boolean {
    return mayImport(this.#entries.imports, source.service, service, peer)
  }

  /** A peer or another partition decides by its own entries. */
  #decidedElsewhere(name: ServiceName, call: CallEnds): TargetOutcome {
    if (!this.#isImported(name, call)) {
      const { entry, exception, revocation } = importDecision(this.#entries.imports, call.source.service, name.service, name.peer)!
      const text = revocation
        ? 'the import was revoked'
        : `imported-services/${entry} ${exception ? 'excepts' : 'does not list'} the caller`
      return { target: shown(name), verdict: 'deny', rule: '', text }
    }
    const obstacle = this.#context.obstacle?.(this.#entries, call, name)
    if (obstacle !== undefined) return { target: shown(name), verdict: 'unreachable', rule: '', text: obstacle }
    return {
      target: shown(name),
      verdict: 'unknown',
      rule: '',
      text: `${name.partition ? `the partition ${name.partition}` : name.peer} decides by its own intentions, which are not known here`,
    }
  }
}

/** As in a proxy, an unreachable split gives its weight to those of its fallbacks that are reachable and for which `takesCalls` holds. */
function splitOutcomes(
  splits: readonly SplitPlan[],
  outcomeAt: (split: SplitPlan) => TargetOutcome,
  takesCalls: (split: SplitPlan) => boolean,
): TargetOutcome[] {
  const legs = new Map(splits.map(split => [split, { outcome: outcomeAt(split), weight: split.weight }]))
  const isReachable = (split: SplitPlan) => legs.has(split) && legs.get(split)!.outcome.verdict !== 'unreachable'
  for (const split of splits.filter(each => !isReachable(each))) {
    const heirs = split.fallbacks?.filter(each => isReachable(each) && takesCalls(each)) ?? []
    const total = heirs.reduce((sum, { weight }) => sum + weight, 0)
    for (const heir of heirs) legs.get(heir)!.weight += (split.weight * heir.weight) / total
    if (heirs.length > 0) legs.delete(split)
  }
  return Array.from(legs.values(), ({ outcome, weight }) => (legs.size > 1 ? { ...outcome, percent: Math.round(weight) / 100 } : outcome))
}

/** Returns the name of a target in a peer or another partition, or undefined for a target in the chain's own partition. */
export function remoteName({ service, peer = '', partition: named }: ChainTarget, chain: DiscoveryChain): ServiceName | undefined {
  const partition = peer === '' ? otherPartition(named, chain.partition) : undefined
  return peer !== '' || partition ? { service, peer, partition } : undefined
}

function outcomeOf(decision: Decision, caller: ServiceName): Omit<TargetOutcome, 'target'> {
  const { allow, rule, permission, reason, malformed, unproven, audited } = decision
  const at = permission === undefined ? '' : `, permission ${permission}`
  const why = malformed
    ? 'the path is malformed'
    : reason === 'default'
      ? 'no intention matches; the default applies'
      : reason === 'peer-default'
        ? `callers from ${caller.partition ? 'another partition' : 'a peer'} are denied by default`
        : unproven
          ? `${rule} requires a valid token`
          : `${rule}${at}${audited ? ', in audit mode, which is not enforced' : ''}`
  return { verdict: allow ? 'allow' : 'deny', rule, ...(permission === undefined ? {} : { permission }), text: why }
}

/** Describes the weights and the failover, such as `90% api (fails over to api@west), 10% beta`. Empty if the call has neither. */
export function routingText({ targets }: Outcome): string {
  if (targets.every(each => each.percent === undefined && !each.failover)) return ''
  const textOf = ({ target, percent, failover }: TargetOutcome) =>
    `${percent === undefined ? '' : `${percent}% `}${target}${failover ? ` (fails over to ${failover.join(', then ')})` : ''}`
  return targets.map(textOf).join(', ')
}

export function unreachable(text: string): Outcome {
  return { verdict: 'unreachable', text, route: '', targets: [] }
}

export function settled(entry: string, targets: TargetOutcome[]): Outcome {
  const verdicts = new Set(targets.map(each => each.verdict))
  const verdict = verdicts.size === 1 ? targets[0]!.verdict : 'depends'
  const text = targets.map(each => `${each.target}: ${each.verdict} (${each.text})`).join('; ')
  return { verdict, text, route: entry, targets }
}
