/** Finds the TCP connections that stay at a failover target although new ones go to a preferred target again. They cannot be moved. */
import { isHttpLike } from '../../mesh/config/protocol.ts'
import { targetName } from '../../mesh/explain/why-route.ts'
import type { RemainingTunnels } from '../telemetry/metrics.ts'
import type { Upstream } from '../upstream/upstream.ts'
import type { ChainRouter } from './chain-router.ts'

/** `upstreamOf` returns the upstream with a resource name, if it has been used. */
export function remainingTunnels(router: ChainRouter, upstreamOf: (name: string) => Upstream | undefined): RemainingTunnels[] {
  const { name: upstream, resource, routing } = router.plan
  if (isHttpLike(resource.protocol)) return []
  return routing.resolvers.flatMap(resolver => {
    const targets = resolver.targets.map(id => ({ id, upstream: upstreamOf(resource.targets[id] ?? '') }))
    const current = router.target(resolver)
    if (current === undefined) return []
    return targets.slice(targets.findIndex(each => each.upstream === current) + 1).flatMap(({ id, upstream: later }) => {
      if (!later?.tunnels || later === current) return []
      return { upstream, target: later.plan.resource, name: targetName(resource.chain, id), count: later.tunnels }
    })
  })
}
