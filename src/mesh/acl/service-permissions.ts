/** The permissions that a token needs to register a service or a check. */
import type { NodeService } from '../catalog/service.ts'
import type { Permission } from './permission.ts'

/** A proxy also needs write permission for its destination service, because it receives that service's certificate and requests. */
export function servicePermissions({
  service,
  proxy,
  kind,
}: Pick<NodeService, 'service'> & Partial<Pick<NodeService, 'proxy' | 'kind'>>): Permission[] {
  const names = new Set([service, proxy?.destinationServiceName || service])
  return [...[...names].map((name): Permission => ({ resource: 'service', access: 'write', name })), ...kindPermissions(kind, service)]
}

/**
 * A mesh gateway receives the calls of peers, and sidecars trust the caller identity that it forwards. Registering one under any name but
 * `mesh-gateway` therefore needs `mesh:write`, so that an ordinary service cannot become a gateway.
 */
export function kindPermissions(kind: string | undefined, name: string | undefined): Permission[] {
  return kind === 'mesh-gateway' && name !== 'mesh-gateway' ? [{ resource: 'mesh', access: 'write' }] : []
}

/** `service` is the name of the service that the check belongs to; undefined for a check of the node. */
export function checkPermissions(node: string, service: string | undefined): Permission[] {
  return [{ resource: service === undefined ? 'node' : 'service', access: 'write', name: service ?? node }]
}
