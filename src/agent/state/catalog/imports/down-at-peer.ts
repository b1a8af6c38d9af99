/** Decides whether an imported service can serve calls. Snapshots, diagnostics and the UI must agree on that. */
import type { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import { servedElsewhereMeta, unservedMeta } from '../../../../mesh/routing/exported.ts'
import { servingInstances } from '../liveness-check.ts'

/**
 * True if a peer's service has no healthy instance, so that there is nothing to dial behind the peer's gateways. The health of its virtual
 * `proxies` cannot show this, because it is that of the gateways. False if the peer may route the calls to another service.
 */
export function isDownAtPeer(instances: readonly CheckServiceNode[], proxies: readonly CheckServiceNode[]): boolean {
  const isMarked = (key: string) => proxies.some(each => each.service.meta?.[key])
  if (instances.length === 0) return isMarked(unservedMeta)
  return instances.every(each => servingInstances([each]).healthy === 0) && !isMarked(servedElsewhereMeta)
}
