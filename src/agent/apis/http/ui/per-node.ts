/**
 * Caches a catalog-wide view per node, so that only nodes whose checks have changed are recomputed. Any change of a registration recomputes
 * all nodes.
 */
import type { HealthCheck } from '../../../../mesh/catalog/check.ts'
import type { ReadSet } from '../../../state/catalog/tables/read-set.ts'
import type { Reading } from '../../../state/catalog/tables/tables.ts'
import { readRegistrations } from './registrations.ts'
import type { ViewCall } from './view.ts'

export interface NodeFacts {
  node: string
  /** The node's checks that the caller may read. */
  checks: HealthCheck[]
  /** Names of the node's services, not filtered by ACLs. */
  services: readonly string[]
}

const earlier = new WeakMap<ViewCall['identity'], { registrations: object; nodes: Map<string, Reading<unknown>> }>()

/**
 * Returns the result of `make` for each node, including nodes that the caller may not read. Each view may call this only once per read,
 * because the cache is keyed by view.
 */
export function perNode<Result>({ agent, unfiltered, identity }: ViewCall, reads: ReadSet, make: (facts: NodeFacts) => Result): Result[] {
  const registrations = reads.read(readRegistrations(unfiltered))
  // Depend on the single topic that covers the checks of all nodes.
  reads.read({ value: undefined, index: 1, topics: ['checks'] })
  if (earlier.get(identity)?.registrations !== registrations) earlier.set(identity, { registrations, nodes: new Map() })
  const { nodes } = earlier.get(identity)!
  return Array.from(registrations.byNode, ([node, services]) => {
    const known = nodes.get(node)
    if (known && unfiltered.indexOf(known.topics) === known.index) return known.value as Result
    const checks = agent.tables.checksOfNode(node)
    const value = make({ node, checks: checks.value, services })
    nodes.set(node, { ...checks, value })
    return value
  })
}
