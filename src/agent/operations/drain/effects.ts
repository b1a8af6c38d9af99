/** Predicts which calls a drain moves. It knows the chains and the health of their targets, but not whether a target admits each caller. */
import { compareText } from '../../../lib/collections/order.ts'
import { routesOf } from '../../../mesh/access/partner-routes.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import { targetName } from '../../../mesh/explain/why-route.ts'
import { nameKey, shown } from '../../../mesh/names/service-name.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import type { ChainTarget, DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { isDrained, type DrainScope } from '../../../mesh/routing/drain.ts'
import { consumersIn, isOwnTarget } from '../../../mesh/routing/exported.ts'
import { compileRouting, legsOf, type ResolverPlan } from '../../../mesh/routing/routing.ts'
import type { DrainedService } from '../../../wire/peering/drains.ts'
import { subsetsAt } from '../../mesh/snapshots/kept-subsets.ts'
import { peerProtocol } from '../../mesh/snapshots/upstreams.ts'
import { lastResortOf } from '../../state/catalog/drains.ts'
import { subsetEndpoints, wanEndpoints } from '../../state/catalog/endpoints.ts'
import { chainNames, readChain } from '../../state/catalog/entries/chains.ts'
import { isDownAtPeer } from '../../state/catalog/imports/down-at-peer.ts'
import { ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { obstacleOf, reasonTexts } from './reasons.ts'

interface Cluster {
  tables: Tables
  datacenter: string
  trustDomain: string
}

/** Lists the services with mesh instances that a drain of the whole cluster or peer would cover. */
export function drainableServices(peer: string, tables: Tables): string[] {
  const names = peer === '' ? [...tables.services().value.keys()] : tables.importedServices(peer).value.map(each => each.service)
  return names.filter(name => tables.connectInstances(name, peer).value.length > 0)
}

/**
 * Lists the other local services that answer a name by its ports, routes, splits and redirects. Failover targets are where a drain sends
 * calls.
 */
export function answeringServices(name: string, { tables, ...place }: Cluster): string[] {
  const ofPorts = tables.configEntry('service-defaults', name).value?.virtualPorts?.map(each => each.service) ?? []
  const targets = [name, ...ofPorts].flatMap(service => {
    const compiled = readChain(tables, { service, ...place }).value
    return compiled.ok ? routesOf(service, compiled.chain).flatMap(each => (each.isFailover ? [] : each.target)) : []
  })
  return [...new Set([...ofPorts, ...targets].map(nameKey))].filter(each => each !== '' && each !== nameKey(name))
}

export function effectsOf(scope: DrainScope, cluster: Cluster): DrainedService[] {
  const { tables, ...place } = cluster
  const { peer } = scope
  const services = drainableServices(peer, tables).filter(name => isDrained(scope, name))
  const rows = new Map(services.map(name => [nameKey(name), rowOf(name, peer, tables)]))
  for (const called of new Set([...services, ...chainNames(tables).value])) {
    const compiled = readChain(tables, { service: called, localCaller: {}, ...place }).value
    if (!compiled.ok) continue
    const { chain } = compiled
    const rowAt = (id: string) => (isAt(chain.targets[id]!, peer, chain) ? rows.get(nameKey(chain.targets[id]!.service)) : undefined)
    const isUp = (id: string) => isHealthy(chain.targets[id]!, chain, tables)
    const subsetOf = ({ targets }: ResolverPlan) => chain.targets[targets[0] ?? '']?.serviceSubset
    const takesCalls = (id: string, subset: string | undefined) =>
      isUp(id) && !rowAt(id) && !isLastResort(chain.targets[id]!, chain, tables) && !lacks(subset, chain.targets[id]!, tables)
    const reliefIn = (resolver: ResolverPlan) => resolver.targets.find(id => takesCalls(id, subsetOf(resolver)))
    for (const { split, resolver } of legsOf(compileRouting(chain, []))) {
      const subset = subsetOf(resolver)
      const home = resolver.targets.find(id => (rowAt(id) ? isUp(id) : takesCalls(id, subset))) ?? resolver.targets.find(isUp)
      const row = home === undefined || split?.weight === 0 ? undefined : rowAt(home)
      if (row === undefined) continue
      const failover = reliefIn(resolver)
      const others = failover ? [failover] : (split?.fallbacks ?? []).flatMap(each => reliefIn(each.resolver) ?? [])
      row.MovesTo = [...new Set([...row.MovesTo, ...others.map(id => targetName(chain, id))])]
      if (others.length === 0) row.StaysFor = [...new Set([...row.StaysFor, subset ? `${called} (${subset})` : called])]
    }
  }
  for (const name of (peer === '' && scope.services) || []) {
    const behind = answeringServices(name, cluster)
    if (behind.length > 0) rows.getOrInsertComputed(name, () => rowOf(name, peer, tables)).RoutedTo = behind
  }
  return [...rows.values()].sort((a, b) => compareText(a.Service, b.Service))
}

function rowOf(service: string, peer: string, tables: Tables): DrainedService {
  const consumers = peer === '' ? consumersIn(tables.configEntry('exported-services', tables.partitionName).value, service) : []
  const Peers = consumers.sort(compareText).flatMap(Peer => {
    const peering = tables.peering(Peer).value
    const obstacle = peering && obstacleOf(peering)
    return peering && !hasEnded(peering) ? { Peer, Obstacle: obstacle && reasonTexts[obstacle] } : []
  })
  const protocol = peer === '' ? tables.protocol(service).value : peerProtocol(service, peer, tables)
  return { Service: shown({ service, peer }), IsTcp: !isHttpLike(protocol), MovesTo: [], StaysFor: [], Peers }
}

function isAt(target: ChainTarget, peer: string, chain: DiscoveryChain): boolean {
  return peer === '' ? isOwnTarget(target, chain) : target.peer?.toLowerCase() === peer
}

/** Reads the tables of the partition that knows the target. Returns undefined if the target cannot be called from here. */
function readAt<T>(target: ChainTarget, chain: DiscoveryChain, tables: Tables, read: (tables: Tables, peer: string) => T): T | undefined {
  if (target.peer !== undefined || isOwnTarget(target, chain)) return read(tables, target.peer?.toLowerCase() ?? '')
  const foreign = tables.foreign(target.partition)
  if (target.datacenter !== chain.datacenter || !foreign.exports(target.service).value) return undefined
  return foreign.read(own => new ReadSet().reading(read(own, ''))).value
}

function isHealthy(target: ChainTarget, chain: DiscoveryChain, tables: Tables): boolean {
  const found = readAt(target, chain, tables, (own, peer) => {
    const proxies = own.connectInstances(target.service, peer).value
    if (peer === '') return subsetEndpoints(proxies, target.subset)
    return isDownAtPeer(own.instances(target.service, peer).value, proxies) ? undefined : wanEndpoints(proxies)
  })
  return found?.endpoints.some(each => each.healthy) === true
}

function lacks(subset: string | undefined, { peer, service }: ChainTarget, tables: Tables): boolean {
  return Boolean(subset && peer && subsetsAt(peer.toLowerCase(), service, tables, new ReadSet()).lacking.includes(subset))
}

function isLastResort(target: ChainTarget, chain: DiscoveryChain, tables: Tables): boolean {
  return readAt(target, chain, tables, (own, peer) => lastResortOf(target.service, peer, own, new ReadSet())) !== undefined
}
