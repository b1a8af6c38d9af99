/**
 * Finds the Kubernetes services whose pods are in the mode `observe`, which accepts plaintext and allows calls unless an intention denies
 * them. Code that reports whether a caller is allowed must take these services into account, or it reports open access as closed.
 */
import type { Observed } from '../../../mesh/catalog/kubernetes.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { ReadSet } from './tables/read-set.ts'
import type { Tables } from './tables/tables.ts'

export function observedServices(tables: Pick<Tables, 'pods' | 'configEntries'>): Observed {
  const pods = tables.pods().value.filter(each => each.mode === 'observe')
  const namespaces = new Map(pods.flatMap(({ names, namespace }) => names.map(each => [nameKey(each.service), namespace])))
  return { namespaces, gateways: gatewayNames(tables, new ReadSet()) }
}

/**
 * Returns the names of the ingress and API gateways. They call with the identity of a service, but on behalf of clients outside the
 * cluster, so the mode `observe` does not allow their calls by default.
 */
export function gatewayNames(tables: Pick<Tables, 'configEntries'>, reads: ReadSet): string[] {
  return (['ingress-gateway', 'api-gateway'] as const).flatMap(kind => reads.read(tables.configEntries(kind)).map(each => each.name))
}
