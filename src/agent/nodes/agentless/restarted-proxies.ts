/** Recognizes an agentless proxy that has restarted before the server noticed its end, as after a short power cut. */
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { accessorOfNode } from './lost-proxies.ts'

export function portsOf(services: readonly NodeService[]): string {
  return services
    .map(({ id, port }) => `${id} ${port}`)
    .sort()
    .join()
}

/**
 * True if a live node of the same host has the address, the ports and the token of the lost node. The new process found its name taken, so
 * it has added or dropped the suffix `-2`.
 */
export function hasRestartedAsOther(lost: string, tables: Tables): boolean {
  const placeOf = (node: string) => {
    const ports = portsOf(tables.nodeServices(node).value?.services ?? [])
    return `${tables.node(node).value?.address} ${ports} ${accessorOfNode(tables.checkOf(node, livenessId))}`
  }
  return [`${lost}-2`, lost.replace(/-2$/, '')].some(
    node => node !== lost && tables.checkOf(node, livenessId)?.status === 'passing' && placeOf(node) === placeOf(lost),
  )
}
