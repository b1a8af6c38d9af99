/**
 * Reports proxies on nodes that left the cluster, or were removed because they stopped responding. These proxies are no longer in the
 * catalog, but may keep serving with their last rules until their certificates expire.
 */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { LostProxies } from '../../nodes/agentless/lost-proxies.ts'
import { nodesOf, type Found } from './problems.ts'

export interface LeftNode {
  node: string
  services: readonly string[]
  meshGateways?: readonly string[]
  /** True for the node of an agentless proxy that stopped responding. */
  isLost?: true
  /** Time until the last certificate of the node's proxies expires. */
  remainingMs: number
}

interface MemberFacts {
  name: string
  changedAt: number
  leftSidecars?: string[] | undefined
}

export async function leftNodes(members: readonly MemberFacts[], lost: LostProxies, leafTtlMs: number, nowMs: number): Promise<LeftNode[]> {
  const left = members.flatMap(({ name, changedAt, leftSidecars }) => {
    const remainingMs = changedAt + leafTtlMs - nowMs
    return leftSidecars && remainingMs > 0 ? [{ node: name, services: leftSidecars, remainingMs }] : []
  })
  const silent = (await lost.list(nowMs - leafTtlMs)).map(({ node, services, meshGateways, lostAt }): LeftNode => ({
    node,
    services,
    meshGateways,
    isLost: true,
    remainingMs: lostAt + leafTtlMs - nowMs,
  }))
  return [...left, ...silent]
}

export function* leftSidecarProblems(left: readonly LeftNode[], by: Authorizer): Generator<Found> {
  const byService = new Map<string, LeftNode[]>()
  for (const each of left.filter(({ node }) => by.allows('node', 'read', node))) {
    for (const service of [...each.services, ...(each.meshGateways ?? [])].filter(name => by.allows('service', 'read', name))) {
      if (!byService.has(service)) byService.set(service, [])
      byService.get(service)!.push(each)
    }
  }
  for (const [service, nodes] of byService) {
    const time = shortTime(nodes.reduce((most, { remainingMs }) => Math.max(most, remainingMs), 0))
    const [{ node, isLost }] = nodes as [LeftNode]
    const ran = isLost
      ? `The proxy of ${service} on ${nodesOf(nodes)} went silent`
      : `The sidecar of ${service} ran on ${nodesOf(nodes)} when the node left`
    yield {
      kind: 'agent-lost',
      service,
      cause: nodesOf(nodes),
      text: `${ran}. If it still runs, it gets no changes, and serves for up to ${time}.`,
      advice: advised`${isLost ? 'Reconnect it. Or stop it' : 'Start the agent there. Or stop the sidecar'}, and then: ${isthmus`force-leave --prune ${node}`}`,
    }
  }
}
