/** Warns, when a router, splitter or resolver is written, that it sends calls to a subset without instances. */
import type { ChainTarget } from '../../../mesh/routing/discovery-chain.ts'
import type { CompiledChain } from '../../../mesh/routing/discovery-chain-compiler.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { subsetEndpoints } from '../../state/catalog/endpoints.ts'

const maxNotes = 5

/** A service without any instance causes no warning, because its entries may be written before it is deployed. */
export function emptySubsetNotes(compiled: CompiledChain, instances: Pick<Tables, 'connectInstances'>): string[] {
  if (!compiled.ok) return []
  const { nodes, targets } = compiled.chain
  const unused = new Set(
    Object.values(nodes).flatMap(({ splits = [] }) => splits.filter(({ weight }) => weight === 0).map(({ nextNode }) => nextNode)),
  )
  const called = Object.entries(nodes).flatMap(([name, { resolver }]) =>
    resolver && !resolver.failover && !unused.has(name) ? (targets[resolver.target] ?? []) : [],
  )
  const isEmpty = ({ service, peer, subset }: ChainTarget) => {
    const all = peer === undefined && subset.filter ? instances.connectInstances(service).value : []
    return all.length > 0 && subsetEndpoints(all, subset).endpoints.length === 0
  }
  return called
    .filter(isEmpty)
    .slice(0, maxNotes)
    .map(
      ({ service, serviceSubset }) =>
        `calls to the subset ${serviceSubset} of ${service} fail: no sidecar of ${service} matches its Filter`,
    )
}
