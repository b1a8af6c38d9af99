/**
 * Predicts from catalog health which failover targets proxies use for a service. A proxy also fails over from a target that it cannot
 * reach, which the catalog does not show.
 */
import { allowsImported } from '../../../../mesh/acl/authorizer.ts'
import { targetName } from '../../../../mesh/explain/why-route.ts'
import type { ServiceName } from '../../../../mesh/explain/why-report.ts'
import { otherPartition } from '../../../../mesh/names/partition-name.ts'
import type { ChainTarget } from '../../../../mesh/routing/discovery-chain.ts'
import { callerOn, readChain } from '../../../state/catalog/entries/chains.ts'
import type { ReadSet } from '../../../state/catalog/tables/read-set.ts'
import { isDownAtPeer } from '../../../state/catalog/imports/down-at-peer.ts'
import { subsetEndpoints } from '../../../state/catalog/endpoints.ts'
import type { ViewCall } from './view.ts'

/** Maps the name of each failed primary target to the failover target in use. A target that the token may not read counts as healthy. */
export function failoversOf(service: string, call: ViewCall, reads: ReadSet): Map<string, { name: string; to: ServiceName }> {
  const { agent, unfiltered, caller } = call
  const found = new Map<string, { name: string; to: ServiceName }>()
  const { datacenter, nodeName } = agent.config
  const compiled = reads.read(readChain(unfiltered, { service, datacenter, trustDomain: '', localCaller: callerOn(nodeName, unfiltered) }))
  if (!compiled.ok) return found
  const { chain } = compiled
  const nameOf = (target: ChainTarget): ServiceName => ({
    service: target.service,
    peer: target.peer ?? '',
    partition: target.peer ? undefined : otherPartition(target.partition, chain.partition),
  })
  const isUsable = (target: ChainTarget) => {
    const { service, peer, partition } = nameOf(target)
    // Another partition resolves the service by its own config entries, so only check that it exports the service.
    if (partition) return reads.read(unfiltered.foreign(partition).exports(service))
    if (peer === '' && target.datacenter !== chain.datacenter) return false
    const proxies = reads.read(unfiltered.connectInstances(service, peer))
    if (peer !== '' && isDownAtPeer(reads.read(unfiltered.instances(service, peer)), proxies)) return false
    return subsetEndpoints(proxies, target.subset).endpoints.some(each => each.healthy)
  }
  const mayRead = ({ service, peer, partition }: ServiceName) =>
    peer === '' && !partition ? caller.may('service', 'read', service) : allowsImported(caller.authorizer, 'service')
  for (const { resolver } of Object.values(chain.nodes)) {
    if (!resolver?.failover) continue
    const targets = [resolver.target, ...resolver.failover.targets].flatMap(id => chain.targets[id] ?? [])
    const used = targets.find(each => !mayRead(nameOf(each)) || isUsable(each))
    if (used && used.id !== resolver.target)
      found.set(targetName(chain, resolver.target), { name: targetName(chain, used.id), to: nameOf(used) })
  }
  return found
}
