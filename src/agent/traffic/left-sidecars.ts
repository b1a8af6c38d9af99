/** Sidecars on nodes that have left. The catalog has forgotten them, but they serve by their last rules until their certificates end. */
import { shellWord } from '../../lib/shell-word.ts'
import type { Authorizer } from '../../mesh/acl/authorizer.ts'
import { shortTime } from '../../mesh/traffic-summary.ts'
import { nodesOf, type Found } from './problems.ts'

export interface LeftNode {
  node: string
  services: readonly string[]
  /** Until the last certificate of its sidecars has ended. */
  remainingMs: number
}

interface MemberFacts {
  name: string
  changedAt: number
  leftSidecars?: string[] | undefined
}

export function leftNodes(members: readonly MemberFacts[], leafTtlMs: number, nowMs: number): LeftNode[] {
  return members.flatMap(({ name, changedAt, leftSidecars }) => {
    const remainingMs = changedAt + leafTtlMs - nowMs
    return leftSidecars && remainingMs > 0 ? [{ node: name, services: leftSidecars, remainingMs }] : []
  })
}

export function* leftSidecarProblems(left: readonly LeftNode[], by: Authorizer): Generator<Found> {
  const byService = new Map<string, LeftNode[]>()
  for (const each of left.filter(({ node }) => by.allows('node', 'read', node))) {
    for (const service of each.services.filter(name => by.allows('service', 'read', name))) {
      if (!byService.has(service)) byService.set(service, [])
      byService.get(service)!.push(each)
    }
  }
  for (const [service, nodes] of byService) {
    const time = shortTime(nodes.reduce((most, { remainingMs }) => Math.max(most, remainingMs), 0))
    yield {
      kind: 'agent-lost',
      service,
      text: `The sidecar of ${service} ran on ${nodesOf(nodes)} when the node left. If it still runs, it gets no changes, and serves for up to ${time}.`,
      advice: `Start the agent there. Or stop the sidecar, and then: isthmus force-leave --prune ${shellWord(nodes[0]!.node)}`,
    }
  }
}
