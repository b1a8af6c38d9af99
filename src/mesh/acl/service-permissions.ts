/** What a token must allow to register a service. */
import type { NodeService } from '../catalog/service.ts'
import type { Permission } from './permission.ts'

/** A proxy needs the permission for the service that it stands for, too: it gets that service's certificate and calls. */
export function servicePermissions({
  service,
  proxy,
  kind,
}: Pick<NodeService, 'service'> & Partial<Pick<NodeService, 'proxy' | 'kind'>>): Permission[] {
  const names = new Set([service, proxy?.destinationServiceName || service])
  return [...[...names].map((name): Permission => ({ resource: 'service', access: 'write', name })), ...kindPermissions(kind, service)]
}

/** A mesh gateway gets the calls of peers, and sidecars believe what it says of a caller. So a service may not make itself one under its own name. */
export function kindPermissions(kind: string | undefined, name: string | undefined): Permission[] {
  return kind === 'mesh-gateway' && name !== 'mesh-gateway' ? [{ resource: 'mesh', access: 'write' }] : []
}

/** `service` is the name of the service that the check belongs to; undefined for a check of the node. */
export function checkPermissions(node: string, service: string | undefined): Permission[] {
  return [{ resource: service === undefined ? 'node' : 'service', access: 'write', name: service ?? node }]
}
