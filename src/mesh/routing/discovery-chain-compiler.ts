/**
 * Compiles the config entries of a service into a discovery chain, as Consul does: router, nested splitters, and resolvers with redirects, default
 * subsets and failovers. Contradictory entries give an error text, not an exception. Cycles and chains beyond the limits are refused.
 */
import type { ErrorReason } from '../../lib/errors.ts'
import { chainProtocol } from '../config/protocol.ts'
import { groupAsPeer, membersOfGroup, type GroupMember, type SamenessGroup } from '../config/sameness-group.ts'
import { failoverTargets, inheritedFailover, inPolicyOrder, memberTargets, mergedSplit, applyRedirect, type Target } from './chain-steps.ts'
import { customizationHash, type Customization } from './customization-hash.ts'
import type { ProxyDefaults, ServiceDefaults } from '../config/config-entry.ts'
import {
  defaultConnectTimeoutMs,
  targetId,
  targetIdsOf,
  type ChainNode,
  type ChainOverrides,
  type ChainTarget,
  type DiscoveryChain,
} from './discovery-chain.ts'
import type { LoadBalancer } from '../config/entry-members.ts'
import {
  scaledWeight,
  type FailoverPolicy,
  type FailoverTarget,
  type ResolverFailover,
  type ServiceResolver,
  type ServiceRouter,
  type ServiceSplitter,
  type Split,
} from '../config/routing-entry.ts'
import { withFallbacks } from './split-fallbacks.ts'
import { internalSni } from '../names/sni.ts'
import { defaultPartition, partitionOf } from '../names/partition-name.ts'
import { isOwnName, type Membership } from './own-name.ts'

/** Reads the config entries of one partition by service name. Entries of other partitions are never read. */
export interface ChainEntries extends Membership {
  /** The partition of the entries; absent for `default`. */
  readonly partition?: string
  router(service: string): ServiceRouter | undefined
  splitter(service: string): ServiceSplitter | undefined
  resolver(service: string): ServiceResolver | undefined
  serviceDefaults(service: string): ServiceDefaults | undefined
  proxyDefaults(): ProxyDefaults | undefined
  samenessGroup?(name: string): SamenessGroup | undefined
  /** The group that sets `DefaultForFailover`. */
  defaultGroup?(): SamenessGroup | undefined
  regionOfPeer?(peer: string): string | undefined
}

export interface ChainRequest {
  service: string
  datacenter: string
  trustDomain: string
  overrides?: ChainOverrides | undefined
  /** Set for the calls of the partition's own services. Only those fail over to the default sameness group. */
  localCaller?: { region?: string | undefined } | undefined
}

interface ChainProblem {
  ok: false
  problem: string
  reason?: ErrorReason
}

/** `omittedGroup` names the default sameness group if the chain lacks its failover, because that would make the chain too long. */
export type CompiledChain = { ok: true; chain: DiscoveryChain; omittedGroup?: string } | ChainProblem

/** `length` is that of the chain which local callers get. `chain` and `ownLength` lack the failover to the default sameness group. */
export type MeasuredChain = { ok: true; chain: DiscoveryChain; length: number; ownLength: number } | ChainProblem

export const chainLimits = {
  maxNodes: 2048,
  maxSplits: 1024,
  maxDepth: 64,
  /** Maximum length of a chain that a write may produce. */
  maxLength: 2 * 1024 * 1024,
  /**
   * Maximum length of a chain that is served. The margin covers a caller's region and overrides, and the chains that earlier releases have
   * accepted. A proxy accepts lines of 4 MiB from its agent, and a line is up to half as long again as its chain.
   */
  maxServedLength: 2_700_000,
} as const

export function compileChain(request: ChainRequest, entries: ChainEntries): CompiledChain {
  return orProblem(() => new ChainCompiler(request, entries).compile())
}

/** Stands for the cluster's trust domain, which has the same length. */
const sampleTrustDomain = '00000000-0000-0000-0000-000000000000.consul'

/** Validates a chain except for its length, and measures it. The cost does not grow with the default sameness group. */
export function measureChain(request: Pick<ChainRequest, 'service' | 'datacenter' | 'overrides'>, entries: ChainEntries): MeasuredChain {
  return orProblem(() => new ChainCompiler({ ...request, trustDomain: sampleTrustDomain, localCaller: {} }, entries).measure())
}

function orProblem<T>(compile: () => T): T | ChainProblem {
  try {
    return compile()
  } catch (error) {
    if (error instanceof InvalidChain) return { ok: false, problem: error.message, ...(error.reason && { reason: error.reason }) }
    throw error
  }
}

/** Thrown if the entries contradict each other or exceed a limit. It never leaves this file. */
class InvalidChain extends Error {
  readonly reason: ErrorReason | undefined

  constructor(message: string, reason?: ErrorReason) {
    super(message)
    this.reason = reason
  }
}

type CompiledSplit = NonNullable<ChainNode['splits']>[number]

interface NextNode {
  node: ChainNode
  via: string[]
}

const httpLike = new Set(['http', 'http2', 'grpc'])
const hashing = new Set(['ring_hash', 'maglev'])

class ChainCompiler {
  readonly #request: ChainRequest
  readonly #entries: ChainEntries
  readonly #partition: string
  readonly #nodes = new Map<string, ChainNode>()
  readonly #targets = new Map<string, ChainTarget>()
  readonly #customized: Customization = { meshGatewayMode: '', protocol: '', connectTimeoutMs: 0 }
  #isCustomized = false
  #protocol = ''
  /** The chain has a router or splitter, which only work for HTTP. */
  #needsHttp = false
  #depth = 0
  /** The resolvers whose redirect to a sameness group is being compiled. The group's local member is not redirected again. */
  readonly #redirectingToGroup = new Set<ServiceResolver>()
  /** The nodes that fail over to the default sameness group, because their local service has no resolver entry. */
  readonly #withoutEntry = new Map<ChainNode, Target>()

  constructor(request: ChainRequest, entries: ChainEntries) {
    this.#request = request
    this.#entries = entries
    this.#partition = entries.partition ?? defaultPartition
  }

  compile(): CompiledChain {
    const { chain, length, ownLength } = this.measure()
    if (ownLength > chainLimits.maxServedLength) throw this.#tooLarge(`${chainLimits.maxLength} characters`)
    if (length === ownLength) return { ok: true, chain }
    const samenessGroup = this.#entries.defaultGroup!()!.name
    // Writes are refused before this happens, but an earlier release may have stored such entries. Local calls must go on.
    if (length > chainLimits.maxServedLength) return { ok: true, chain, omittedGroup: samenessGroup }
    for (const [node, target] of this.#withoutEntry) this.#failOver(node, target, { samenessGroup })
    const { default: _, ...rest } = chain
    return { ok: true, chain: { ...rest, targets: this.#targetsOf(chain) } }
  }

  measure(): Extract<MeasuredChain, { ok: true }> {
    const chain = this.#ownChain()
    // A snapshot repeats the chain's name for each target.
    const ownLength = JSON.stringify(chain).length + Object.keys(chain.targets).length * chain.serviceName.length
    return { ok: true, chain, ownLength, length: ownLength + this.#defaultFailoverLength() }
  }

  /** Returns the length that the default sameness group adds to the chain, without compiling each member. */
  #defaultFailoverLength(): number {
    const group = this.#withoutEntry.size > 0 ? this.#entries.defaultGroup?.() : undefined
    let length = 0
    for (const members of group ? otherMembersByLength(group, this.#partition) : []) {
      for (const target of this.#withoutEntry.values()) {
        const sample = this.#target(applyRedirect(target, members[0]!), undefined)
        // The ID is also the target's key, and an item of the failover.
        length += members.length * (JSON.stringify([sample, sample.id, sample.id]).length + this.#request.service.length)
      }
    }
    return length
  }

  #targetsOf({ nodes }: Pick<DiscoveryChain, 'nodes'>): DiscoveryChain['targets'] {
    const ids = new Set(Object.values(nodes).flatMap(targetIdsOf))
    return Object.fromEntries([...ids].sort().map(id => [id, this.#targets.get(id)!]))
  }

  /** Compiles the chain without the failover to the default sameness group. */
  #ownChain(): DiscoveryChain {
    const { service, datacenter } = this.#request
    const start = this.#router() ?? this.#splitterOrResolver(this.#destination({}, service))
    this.#refuseCycles(start.node)
    this.#flatten()
    this.#findFallbacks()
    const protocol = this.#effectiveProtocol()
    const reached = this.#reached(keyOf(start.node))
    const chain: DiscoveryChain = {
      serviceName: service,
      namespace: 'default',
      partition: this.#partition,
      datacenter,
      protocol,
      startNode: keyOf(start.node),
      startVia: start.via,
      nodes: Object.fromEntries([...reached].sort().map(key => [key, this.#nodes.get(key)!])),
      targets: {},
    }
    chain.targets = this.#targetsOf(chain)
    if (this.#isCustomized) chain.customizationHash = customizationHash(this.#customized)
    const { meta } = this.#entries.serviceDefaults(service) ?? {}
    if (meta && Object.keys(meta).length > 0) chain.serviceMeta = meta
    if (this.#isDefault(start.node)) chain.default = true
    return chain
  }

  get #plain(): boolean {
    const { overrideProtocol = '' } = this.#request.overrides ?? {}
    return overrideProtocol !== '' && !httpLike.has(overrideProtocol.toLowerCase())
  }

  /** True if the chain only leads to the service itself, without any resolver entry. */
  #isDefault(start: ChainNode): boolean {
    const target = start.resolver && this.#targets.get(start.resolver.target)
    return start.resolver?.default === true && target?.service === this.#request.service && !this.#isForeign(target)
  }

  /** True for a target in a peer or another partition. It is resolved by the entries there; local entries with the same name do not apply. */
  #isForeign({ peer, partition }: Target): boolean {
    return Boolean(peer) || partition !== this.#partition
  }

  /** Returns the target of a route or split that belongs to the service `own`. */
  #destination({ service, serviceSubset = '', peer, partition }: FailoverTarget, own: string): Target {
    if (this.#isPeer(peer)) return { service: service || own, peer, partition: this.#partition }
    return {
      service: service || own,
      serviceSubset,
      partition: partitionOf(partition, this.#partition),
      datacenter: this.#request.datacenter,
    }
  }

  #isPeer(name: string | undefined, membership: Membership = this.#entries): boolean {
    return Boolean(name) && !isOwnName(name, this.#request.datacenter, membership)
  }

  /** A destination that names this cluster skips a splitter that would send its calls to a peer. */
  #follow(destination: FailoverTarget, own: string): NextNode {
    const target = this.#destination(destination, own)
    const splits = destination.peer && !target.peer ? this.#entries.splitter(target.service)?.splits : undefined
    return splits?.some(each => this.#isPeer(each.peer)) ? this.#resolver(target) : this.#splitterOrResolver(target)
  }

  #effectiveProtocol(): string {
    const { service, overrides } = this.#request
    // If all targets are in peers or other partitions, no local service has set the protocol.
    if (this.#protocol === '') this.#record(service)
    if (this.#needsHttp && !httpLike.has(this.#protocol)) {
      throw new InvalidChain(
        `discovery chain ${JSON.stringify(service)} uses a protocol ${JSON.stringify(this.#protocol)} that does not permit advanced routing or splitting behavior`,
        'needs-http',
      )
    }
    const wanted = (overrides?.overrideProtocol ?? '').toLowerCase()
    if (wanted === '' || wanted === this.#protocol) return this.#protocol
    this.#customize({ protocol: wanted })
    return wanted
  }

  #customize(by: Partial<Customization>): void {
    this.#isCustomized = true
    Object.assign(this.#customized, by)
  }

  #router(): NextNode | undefined {
    const { service } = this.#request
    const entry = this.#entries.router(service)
    if (entry === undefined || this.#skipped(entry)) return undefined
    this.#needsHttp = true
    this.#record(service)
    const node: ChainNode = { type: 'router', name: `${entry.name}.default.${this.#partition}`, routes: [] }
    for (const definition of entry.routes ?? []) {
      const next = this.#follow(definition.destination ?? {}, service)
      node.routes!.push({ definition, nextNode: keyOf(next.node), via: next.via })
    }
    const rest = this.#splitterOrResolver(this.#destination({}, service))
    const destination = { service: entry.name, namespace: 'default', partition: this.#partition }
    const definition = { match: { http: { pathPrefix: '/' } }, destination }
    node.routes!.push({ definition, nextNode: keyOf(rest.node), via: rest.via })
    this.#add(node)
    return { node, via: [] }
  }

  /** Ignores routers and splitters if the overridden protocol is not HTTP. */
  #skipped(_entry: ServiceRouter | ServiceSplitter): boolean {
    if (!this.#plain) return false
    this.#customize({ protocol: this.#request.overrides!.overrideProtocol!.toLowerCase() })
    return true
  }

  #splitterOrResolver(target: Target): NextNode {
    const node = target.serviceSubset || this.#isForeign(target) ? undefined : this.#splitter(target.service)
    return node ? { node, via: [] } : this.#resolver(target)
  }

  #splitter(service: string): ChainNode | undefined {
    const known = this.#nodes.get(`splitter:${service}.default.${this.#partition}`)
    if (known !== undefined) return known
    const entry = this.#entries.splitter(service)
    if (entry === undefined || this.#skipped(entry)) return undefined
    const node: ChainNode = { type: 'splitter', name: `${service}.default.${this.#partition}`, splits: [] }
    // Add the node before compiling its splits, so that a cycle does not recurse forever.
    this.#add(node)
    this.#needsHttp = true
    this.#nested(() => {
      for (const [i, definition] of (entry.splits ?? []).entries()) {
        const next = this.#split(definition, service)
        const from = `service-splitter/${entry.name}[${i}]`
        node.splits!.push({ definition, weight: definition.weight, nextNode: keyOf(next.node), via: next.via, entry: from })
        // Requests of a splitter share one hash policy: the first one among its resolvers.
        const { loadBalancer } = next.node
        if (next.node.type === 'resolver' && node.loadBalancer === undefined && isHashing(loadBalancer)) node.loadBalancer = loadBalancer
      }
    })
    return node
  }

  #split(split: Split, own: string): NextNode {
    const target = this.#destination(split, own)
    return target.service === own ? this.#resolver(target) : this.#follow(split, own)
  }

  /**
   * Follows redirects and default subsets from a target to its resolver node. Pass `failover` for a failover target: its own failovers are
   * then ignored.
   */
  #resolver(from: Target, failover = false): NextNode {
    const seen: string[] = []
    const via: string[] = []
    let target = from
    /** The resolvers that have redirected so far. */
    const redirecting: ServiceResolver[] = []
    for (;;) {
      const kept = target.peer && !failover && redirecting.length > 0 ? this.#redirectedNode(target, redirecting) : undefined
      if (kept !== undefined) return { node: kept, via }
      const id = targetId(target)
      const known = this.#nodes.get(`resolver:${id}`)
      if (known !== undefined) return { node: known, via }
      const isForeign = this.#isForeign(target)
      if (!isForeign) this.#record(target.service)
      const entry = isForeign ? undefined : this.#entries.resolver(target.service)
      if (seen.includes(id)) throw new InvalidChain(`detected circular resolver redirect: [${[...seen, id].join(' -> ')}]`)
      seen.push(id)
      if (entry?.redirect?.samenessGroup && !this.#redirectingToGroup.has(entry))
        return { node: this.#groupNode(target, [...redirecting, entry], failover), via: [...via, `service-resolver/${entry.name}`] }
      const redirected = entry?.redirect && !entry.redirect.samenessGroup && applyRedirect(target, entry.redirect)
      if (redirected && targetId(redirected) !== id) {
        via.push(`service-resolver/${entry.name}`)
        redirecting.push(entry)
        target = redirected
        continue
      }
      if (entry?.defaultSubset && !target.serviceSubset) {
        via.push(`service-resolver/${entry.name}`)
        target = { ...target, serviceSubset: entry.defaultSubset }
        continue
      }
      return { node: this.#resolverNode(target, entry, failover), via }
    }
  }

  /**
   * Returns the node for a redirect to a peer, with the settings of the redirecting resolvers and the failover that it inherits. Without
   * any, it returns undefined. The node and its target have a name of their own, because a route that names the peer gets neither.
   */
  #redirectedNode(target: Target, redirecting: readonly ServiceResolver[]): ChainNode | undefined {
    const { service } = target
    // A local target with another protocol would make the chain invalid.
    const hasSameProtocol = chainProtocol(this.#entries.serviceDefaults(service), this.#entries.proxyDefaults()) === this.#protocol
    const section = this.#entries.resolver(service)?.failover?.['*']
    const others = inheritedFailover(target, this.#destination({}, service), section).filter(
      each => hasSameProtocol || this.#isForeign(each),
    )
    if (others.length === 0 && !Object.values(nearestSettings(redirecting)).some(Boolean)) return undefined
    return this.#ownNode(this.#target(target, undefined), redirecting, this.#ordered(others, section?.policy))
  }

  /** Returns the node for a redirect to a sameness group: the first member is its target, and the others are its failover targets. */
  #groupNode(target: Target, redirecting: readonly ServiceResolver[], failover: boolean): ChainNode {
    const entry = redirecting.at(-1)!
    const { service, samenessGroup = '' } = entry.redirect!
    const members = this.#members(samenessGroup)
    // Calls to an empty group fail like those to a peer that does not exist.
    const all = memberTargets(target, service, members.length > 0 ? members : [{ peer: groupAsPeer(samenessGroup) }])
    const [first, ...others] = this.#ordered(all, undefined)
    this.#redirectingToGroup.add(entry)
    const preferred = this.#resolver(first!, true).node
    const made = this.#targets.get(preferred.resolver!.target)!
    const own = this.#isForeign(made) ? undefined : this.#entries.resolver(made.service)
    const node = failover ? preferred : this.#ownNode(made, own ? [...redirecting, own] : redirecting, others)
    this.#redirectingToGroup.delete(entry)
    return node
  }

  #members(name: string): readonly GroupMember[] {
    const group = this.#entries.samenessGroup?.(name)
    if (group === undefined) throw new InvalidChain(`there is no sameness-group ${JSON.stringify(name)}; write that entry first`)
    const membership = { groups: () => [group], hasPeering: this.#entries.hasPeering }
    return membersOfGroup(group, this.#partition).filter(({ peer }) => !peer || this.#isPeer(peer, membership))
  }

  /** Without a mode of its own, a failover has the policy of proxy-defaults. */
  #ordered(targets: readonly Target[], own: FailoverPolicy | undefined): readonly Target[] {
    if (targets.length < 2) return targets
    const policy = own?.mode ? own : this.#entries.proxyDefaults()?.failoverPolicy
    return inPolicyOrder(targets, policy, {
      region: this.#request.localCaller?.region,
      regionOfPeer: peer => this.#entries.regionOfPeer?.(peer),
    })
  }

  /** Returns a node and a copy of the target that are named after the first of the redirecting resolvers, and have their settings. */
  #ownNode(target: ChainTarget, redirecting: readonly ServiceResolver[], others: readonly Target[]): ChainNode {
    const settings = nearestSettings(redirecting)
    const id = `${target.id}~${redirecting[0]!.name}`
    const known = this.#nodes.get(`resolver:${id}`)
    if (known !== undefined) return known
    const { requestTimeoutMs, loadBalancer } = settings
    const made = { ...target, id, connectTimeoutMs: this.#connectTimeout(settings) }
    this.#targets.set(id, made)
    const resolver = { connectTimeoutMs: made.connectTimeoutMs, target: id, ...(requestTimeoutMs && { requestTimeoutMs }) }
    const node: ChainNode = { type: 'resolver', name: id, resolver, ...(loadBalancer && { loadBalancer }) }
    this.#add(node)
    this.#addFailover(node, others)
    return node
  }

  #addFailover(node: ChainNode, targets: readonly Target[]): void {
    if (targets.length === 0) return
    this.#nested(() => {
      node.resolver!.failover = { targets: targets.map(each => this.#resolver(each, true).node.resolver!.target) }
    })
  }

  #resolverNode(target: Target, entry: ServiceResolver | undefined, failover: boolean): ChainNode {
    const { service, serviceSubset = '' } = target
    if (serviceSubset !== '' && !Object.hasOwn(entry?.subsets ?? {}, serviceSubset)) {
      throw new InvalidChain(`service ${JSON.stringify(service)} does not have a subset named ${JSON.stringify(serviceSubset)}`)
    }
    const made = this.#target(target, entry)
    this.#targets.set(made.id, made)
    const { connectTimeoutMs } = made
    const node: ChainNode = { type: 'resolver', name: made.id, resolver: { connectTimeoutMs, target: made.id } }
    // Consul also looks at the local resolver for a target in a peer, although it does not apply there.
    if (target.partition !== this.#partition || changesNothing(this.#entries.resolver(service))) node.resolver!.default = true
    if (entry?.requestTimeoutMs) node.resolver!.requestTimeoutMs = entry.requestTimeoutMs
    if (entry?.loadBalancer) node.loadBalancer = entry.loadBalancer
    if (failover) return node
    this.#add(node)
    const section = entry && failoverSection(entry, serviceSubset)
    if (section) this.#failOver(node, target, section)
    else if (!entry && this.#request.localCaller && !this.#isForeign(made) && !made.external) this.#withoutEntry.set(node, target)
    return node
  }

  #failOver(node: ChainNode, target: Target, section: ResolverFailover): void {
    const targets = section.samenessGroup
      ? memberTargets(target, section.service, this.#members(section.samenessGroup)).filter(each => targetId(each) !== targetId(target))
      : failoverTargets(target, section)
    this.#addFailover(node, this.#ordered(targets, section.policy))
    if (targets.length > 0) delete node.resolver!.default
  }

  #target(target: Target, entry: ServiceResolver | undefined): ChainTarget {
    const { service, serviceSubset = '', datacenter, peer, partition } = target
    const defaults = this.#isForeign(target) ? undefined : this.#entries.serviceDefaults(service)
    const made: ChainTarget = {
      connectTimeoutMs: this.#connectTimeout(entry),
      id: targetId(target),
      service,
      namespace: 'default',
      partition,
      meshGateway: this.#gatewayMode(defaults),
      subset: entry?.subsets?.[serviceSubset] ?? {},
      transparentProxy: defaults?.transparentProxy.dialedDirectly ? { dialedDirectly: true } : {},
    }
    if (serviceSubset !== '') made.serviceSubset = serviceSubset
    if (peer) return { ...made, peer }
    const name = internalSni(service, datacenter ?? '', this.#request.trustDomain, partition)
    made.datacenter = datacenter
    made.sni = made.name = serviceSubset === '' ? name : `${serviceSubset}.${name}`
    return defaults?.externalSni ? external(made, defaults.externalSni, entry) : made
  }

  #connectTimeout(entry: Pick<ServiceResolver, 'connectTimeoutMs'> | undefined): number {
    const configured = entry?.connectTimeoutMs || defaultConnectTimeoutMs
    const wanted = this.#request.overrides?.overrideConnectTimeoutMs ?? 0
    if (wanted <= 0 || wanted === configured) return configured
    this.#customize({ connectTimeoutMs: wanted })
    return wanted
  }

  #gatewayMode(defaults: ServiceDefaults | undefined): { mode?: string } {
    const configured = defaults?.meshGateway.mode || this.#entries.proxyDefaults()?.meshGateway.mode || ''
    const wanted = this.#request.overrides?.overrideMeshGateway.mode ?? ''
    if (wanted !== '' && wanted !== configured) this.#customize({ meshGatewayMode: wanted })
    const mode = wanted || configured
    return mode === '' ? {} : { mode }
  }

  /** Records the protocol of a service, and throws if it differs from the chain's: all services of a chain must have the same protocol. */
  #record(service: string): void {
    const protocol = chainProtocol(this.#entries.serviceDefaults(service), this.#entries.proxyDefaults())
    if (this.#protocol === '') this.#protocol = protocol
    else if (this.#protocol !== protocol) {
      const [chain, one, has, not] = [this.#request.service, service, protocol, this.#protocol].map(each => JSON.stringify(each))
      throw new InvalidChain(
        `discovery chain ${chain} uses inconsistent protocols; service ${one} has ${has} which is not ${not}`,
        'mixed-protocols',
      )
    }
  }

  #add(node: ChainNode): void {
    if (this.#nodes.size >= chainLimits.maxNodes) throw this.#tooLarge(`${chainLimits.maxNodes} nodes`)
    this.#nodes.set(keyOf(node), node)
  }

  #nested(step: () => void): void {
    if (this.#depth >= chainLimits.maxDepth) throw this.#tooLarge(`${chainLimits.maxDepth} nested entries`)
    this.#depth += 1
    step()
    this.#depth -= 1
  }

  #tooLarge(what: string): InvalidChain {
    return new InvalidChain(
      `discovery chain ${JSON.stringify(this.#request.service)} has more than ${what}, the maximum; simplify its config entries`,
    )
  }

  #refuseCycles(start: ChainNode): void {
    const done = new Set<string>()
    const path: string[] = []
    const visit = (key: string): void => {
      if (path.includes(key)) throw new InvalidChain(`detected circular reference: [${[...path, key].join(' -> ')}]`)
      if (done.has(key)) return
      path.push(key)
      for (const next of nextOf(this.#nodes.get(key)!)) visit(next)
      path.pop()
      done.add(key)
    }
    visit(keyOf(start))
  }

  /** Replaces splits that lead to another splitter by that splitter's splits, with weights multiplied. There are no cycles at this point. */
  #flatten(): void {
    for (let changed = true; changed;) {
      changed = false
      for (const node of this.#nodes.values()) {
        if (node.splits === undefined) continue
        const flat = node.splits.flatMap(split => this.#flattened(split))
        if (flat.length > chainLimits.maxSplits) throw this.#tooLarge(`${chainLimits.maxSplits} splits`)
        changed ||= flat.some((split, i) => split !== node.splits![i])
        node.splits = flat
      }
    }
  }

  #findFallbacks(): void {
    const targetOf = (key: string) => this.#targets.get(this.#nodes.get(key)!.resolver!.target)!
    for (const node of this.#nodes.values())
      if (node.splits) node.splits = withFallbacks(node.splits, targetOf, service => this.#entries.resolver(service)?.defaultSubset)
  }

  #flattened(split: CompiledSplit): CompiledSplit[] {
    const inner = this.#nodes.get(split.nextNode)?.splits
    if (inner === undefined) return [split]
    return inner.map(each => ({
      definition: mergedSplit(each.definition, split.definition),
      weight: scaledWeight((split.weight * each.weight) / 100) / 100,
      nextNode: each.nextNode,
      via: [split.entry, ...split.via, ...each.via],
      entry: each.entry,
    }))
  }

  #reached(start: string): Set<string> {
    const reached = new Set([start])
    for (const key of reached) for (const next of nextOf(this.#nodes.get(key)!)) reached.add(next)
    return reached
  }
}

/** As for a redirect within the cluster, the settings nearest to the target win. */
function nearestSettings(redirecting: readonly ServiceResolver[]) {
  const setting = <K extends keyof ServiceResolver>(key: K) => redirecting.findLast(each => each[key])?.[key]
  return {
    connectTimeoutMs: setting('connectTimeoutMs'),
    requestTimeoutMs: setting('requestTimeoutMs'),
    loadBalancer: setting('loadBalancer'),
  }
}

function failoverSection({ failover: sections = {} }: ServiceResolver, subset: string): ResolverFailover | undefined {
  return Object.hasOwn(sections, subset) ? sections[subset] : sections['*']
}

function keyOf(node: ChainNode): string {
  return `${node.type}:${node.name}`
}

function nextOf({ routes = [], splits = [] }: ChainNode): string[] {
  return [...routes, ...splits].map(each => each.nextNode)
}

const membersByLength = new WeakMap<SamenessGroup, GroupMember[][]>()

/** Groups the members other than the own partition, so that those of one list have targets of equal length. */
function otherMembersByLength(group: SamenessGroup, own: string): GroupMember[][] {
  if (!membersByLength.has(group)) {
    const others = membersOfGroup(group, own).filter(({ peer, partition }) => peer || partition)
    membersByLength.set(group, [...Map.groupBy(others, ({ peer = '', partition = '' }) => `${peer.length} ${partition.length}`).values()])
  }
  return membersByLength.get(group)!
}

function isHashing(balancer: LoadBalancer | undefined): boolean {
  return hashing.has(balancer?.policy ?? '')
}

/** With an external SNI the service is outside the mesh: redirects, subsets and failovers are refused. */
function external(target: ChainTarget, sni: string, entry: ServiceResolver | undefined): ChainTarget {
  const has = {
    redirects: entry?.redirect,
    subsets: Object.keys(entry?.subsets ?? {}).length > 0,
    failover: Object.keys(entry?.failover ?? {}).length > 0,
  }
  for (const [what, given] of Object.entries(has)) {
    if (given)
      throw new InvalidChain(
        `service ${JSON.stringify(target.service)} has an external SNI set; cannot define ${what} for external services`,
      )
  }
  return { ...target, external: true, sni }
}

/** True if there is no resolver entry, or if it has no settings. */
export function changesNothing(entry: ServiceResolver | undefined): boolean {
  if (!entry) return true
  const { defaultSubset, subsets = {}, redirect, failover = {}, connectTimeoutMs, requestTimeoutMs, loadBalancer } = entry
  const isMapped = Object.keys(subsets).length > 0 || Object.keys(failover).length > 0
  return !isMapped && !defaultSubset && !redirect && !connectTimeoutMs && !requestTimeoutMs && !loadBalancer
}
