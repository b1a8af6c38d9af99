/**
 * Adds the upstreams in the local cluster to a proxy's snapshot. If the discovery chain leads to a single target without inspecting
 * requests, the proxy gets a plain upstream, which is cheapest for it. Otherwise it gets the chain and its targets. A service in another
 * partition uses the chain of that partition.
 */
import { isManaged } from '../../../mesh/catalog/single-host.ts'
import { withTargetIds, type ChainNode, type ChainTarget, type DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { names, type ChainResource, type UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { serviceId } from '../../../mesh/names/spiffe.ts'
import { readChain } from '../../state/catalog/entries/chains.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import { subsetEndpoints, targetEndpoints } from '../../state/catalog/endpoints.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { trafficOf } from './traffic.ts'
import { listenOf, peerTarget, type Dialled } from './upstreams.ts'
import { redirectToPartition } from '../../../mesh/routing/exported.ts'
import { exportedChain } from '../../state/catalog/partition-exports.ts'
import { closedTarget, exportedTarget, resolvedTarget } from './partition-targets.ts'
import { clusterOf } from './place.ts'
import { skipDenyingTargets } from './denying-targets.ts'
import { keepSubsets } from './kept-subsets.ts'
import { markLastResorts } from './last-resorts.ts'

export function addLocalUpstream(dialled: Dialled, builder: SnapshotBuilder, context: SnapshotContext): void {
  const { upstream } = dialled
  const service = upstream.destinationName
  const listen = dialled.isOnDemand ? undefined : listenOf(upstream)
  const partition = upstream.destinationPartition
  if (partition)
    return addInPartition({ name: names.inPartition(service, partition), service, partition }, listen, dialled, builder, context)
  const chain = chainOf(dialled, builder, context)
  if (chain !== undefined) addChain(chain, listen, dialled, builder, context)
  else {
    // If the config entries compile to no valid chain, the upstream has no targets, so the app gets an error and never reaches another
    // service.
    builder.add('upstream', service, {
      service,
      peer: '',
      protocol: 'tcp',
      listen,
      sni: '',
      spiffeIds: [],
      connectTimeoutMs: 5000,
      endpoints: '',
    })
  }
}

/**
 * Adds a service of another partition as the resource `name`. While it is not exported, the upstream has its listener and protocol, but no
 * endpoints.
 */
export function addInPartition(
  { name, service, partition, protocol }: { name: string; service: string; partition: string; protocol?: string },
  listen: ChainResource['listen'],
  dialled: Dialled,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  const foreign = context.tables.foreign(partition)
  const asked = protocolAsked(dialled)
  const isExported = builder.read(foreign.exports(service))
  const chain = isExported ? builder.read(foreign.read(tables => exportedChain(tables, service, clusterOf(context), asked))) : undefined
  if (chain !== undefined && Object.keys(chain.targets).length > 0) return addTargets(name, chain, listen, dialled, builder, context)
  const closed = closedTarget(service, partition, context)
  builder.add('upstream', name, { ...closed, protocol: asked || protocol || 'tcp', ...(listen && { listen }), connectTimeoutMs: 5000 })
}

/** Adds the resources that a proxy needs to route requests by a chain. Chains without a listener serve requests of peers at a gateway. */
export function addChain(
  chain: DiscoveryChain,
  listen: ChainResource['listen'],
  dialled: Dialled,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  const { serviceName: name, protocol } = chain
  const to = redirectToPartition(chain)
  if (to === undefined) addTargets(name, chain, listen, dialled, builder, context)
  else addInPartition({ name, service: to.service, partition: to.partition, protocol }, listen, dialled, builder, context)
}

function addTargets(
  dialledName: string,
  chain: DiscoveryChain,
  listen: ChainResource['listen'],
  dialled: Dialled,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  const { protocol } = chain
  const at = listen === undefined ? {} : { listen }
  const only = onlyResolver(chain)
  if (only !== undefined) {
    const target = chain.targets[only.resolver!.target]
    const resource = target && targetOf(target, chain, only, dialled, builder, context)
    if (resource !== undefined) {
      const requestTimeoutMs = only.resolver!.requestTimeoutMs
      builder.add('upstream', dialledName, {
        ...resource,
        protocol,
        ...at,
        ...(requestTimeoutMs ? { requestTimeoutMs: Math.max(0, requestTimeoutMs) } : {}),
      })
    }
    // If the chain leads to a peer's service, it has no listener until that service is imported, like an upstream that names the peer.
    return
  }
  const resources = new Map<string, UpstreamResource>()
  for (const [node, target] of targetsOf(chain)) {
    const resource = targetOf(target, chain, node, dialled, builder, context)
    if (resource !== undefined) resources.set(target.id, resource)
  }
  const present = withoutAbsentTargets(chain, resources)
  const kept = context.isEnvoy ? present : keepSubsets(present, resources, builder, context)
  if (!context.isEnvoy) markLastResorts(resources, dialled.proxy, builder, context)
  const served = skipDenyingTargets(kept, resources, dialled.proxy, builder, context)
  const targets: Record<string, string> = {}
  for (const [id, resource] of resources) {
    if (!Object.hasOwn(served.targets, id)) continue
    const name = names.target(dialledName, id)
    targets[id] = name
    builder.add('upstream', name, { ...resource, protocol })
  }
  builder.add('chain', dialledName, resourceOf(served, { protocol, ...at, chain: served, targets }))
}

/** A resolver with at most this many targets keeps them all, so that `why` can list those that are unavailable. */
const maxAbsentTargets = 32

/**
 * Removes the failover targets that the proxy cannot reach from long lists. Otherwise each upstream would repeat all members of a large
 * sameness group, even those that export nothing, and the whole snapshot could exceed its limit.
 */
function withoutAbsentTargets(chain: DiscoveryChain, resources: ReadonlyMap<string, unknown>): DiscoveryChain {
  return withTargetIds(chain, ids => (ids.length > maxAbsentTargets ? ids.filter((id, i) => i === 0 || resources.has(id)) : ids))
}

/** Returns the `protocol` in the upstream's Config; empty if it sets none. */
function protocolAsked({ upstream }: Dialled): string {
  const protocol = upstream.config?.['protocol']
  return typeof protocol === 'string' ? protocol.toLowerCase() : ''
}

function chainOf(dialled: Dialled, builder: SnapshotBuilder, context: SnapshotContext): DiscoveryChain | undefined {
  const { datacenter, tables } = context
  const overrides = { overrideMeshGateway: {}, overrideProtocol: protocolAsked(dialled) }
  const localCaller = { region: dialled.locality?.region }
  const request = { service: dialled.upstream.destinationName, datacenter, trustDomain: context.ca.trustDomain, overrides, localCaller }
  const compiled = builder.read(readChain(tables, request))
  return compiled.ok ? compiled.chain : undefined
}

/** Returns the start node if the chain is a single resolver without failover. */
function onlyResolver({ nodes, startNode }: DiscoveryChain): ChainNode | undefined {
  const start = nodes[startNode]!
  return start.resolver !== undefined && start.resolver.failover === undefined ? start : undefined
}

/**
 * All targets without duplicates, each with the resolver whose settings apply: the one that has it as its main target, else the first that
 * fails over to it.
 */
function targetsOf({ nodes, targets }: DiscoveryChain): [ChainNode, ChainTarget][] {
  const found = new Map<string, ChainNode>()
  const resolvers = Object.values(nodes).filter(node => node.resolver !== undefined)
  for (const node of resolvers) found.set(node.resolver!.target, node)
  for (const node of resolvers) {
    for (const id of node.resolver!.failover?.targets ?? []) if (!found.has(id)) found.set(id, node)
  }
  return [...found].flatMap(([id, node]) => (targets[id] ? [[node, targets[id]] as [ChainNode, ChainTarget]] : []))
}

/** Returns the upstream resource for a target; undefined if this proxy cannot reach it. */
function targetOf(
  target: ChainTarget,
  chain: DiscoveryChain,
  node: ChainNode,
  dialled: Dialled,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): Omit<UpstreamResource, 'listen'> | undefined {
  const { upstream, client, locality } = dialled
  const { connectTimeoutMs } = node.resolver!
  const peered = target.peer !== undefined
  // As for an upstream that names a peer, the policy in a resolver of the service's name applies.
  const own = peered ? builder.read(context.tables.configEntry('service-resolver', target.service)) : undefined
  const resolver = { connectTimeoutMs, loadBalancer: node.loadBalancer ?? own?.loadBalancer }
  const isNearFirst = !peered && prefersNearInstances(target, builder, context)
  const traffic = trafficOf({ upstream, client, resolver, peered, locality, isNearFirst })
  if (target.peer !== undefined) {
    const found = peerTarget(target.service, target.peer, dialled, builder, context)
    return found && { ...found, ...traffic }
  }
  const { service, datacenter, partition, subset, sni = '' } = target
  if (datacenter !== context.datacenter) return undefined
  if (partition !== context.tables.partitionName) {
    const found =
      partition === chain.partition
        ? exportedTarget(target, dialled, builder, context)
        : resolvedTarget(service, partition, dialled, builder, context)
    return { ...found, protocol: '', ...trafficOf({ upstream, client, resolver, peered: found.throughGateways === true, locality }) }
  }
  const endpoints = targetEndpoints(target)
  const { spelling = service, instances } = nameOwner(builder.read(context.tables.connectInstances(service)))
  builder.add('endpoints', endpoints, subsetEndpoints(instances, subset))
  // Certificates use the spelling that the service was registered with.
  const spiffeIds = [serviceId(context.ca.trustDomain, datacenter, spelling, partition)]
  const isApp = instances.some(each => isManaged(each.service))
  const ofSubset = target.serviceSubset ? { subset: target.serviceSubset } : {}
  return { service, peer: '', protocol: '', sni, spiffeIds, endpoints, ...ofSubset, ...traffic, ...(isApp && { waitsLong: true }) }
}

/** Reads `PrioritizeByLocality` from the resolver of a local target, or else from proxy-defaults. */
function prefersNearInstances({ service, partition }: ChainTarget, builder: SnapshotBuilder, { tables }: SnapshotContext): boolean {
  if (partition !== tables.partitionName) return false
  const own = builder.read(tables.configEntry('service-resolver', service))?.prioritizeByLocality?.mode
  return (own || builder.read(tables.configEntry('proxy-defaults', 'global'))?.prioritizeByLocality?.mode) === 'failover'
}

/** Resources made from a chain. Reusing the objects avoids hashing them again (snapshot-builder.ts). */
const made = new WeakMap<DiscoveryChain, Map<string, ChainResource>>()

function resourceOf(chain: DiscoveryChain, resource: ChainResource): ChainResource {
  let known = made.get(chain)
  if (known === undefined) made.set(chain, (known = new Map()))
  const key = JSON.stringify([resource.listen, resource.targets])
  const before = known.get(key)
  if (before !== undefined) return before
  known.set(key, resource)
  return resource
}
