/** Creates the sidecar that `Connect.SidecarService` requests: a second service beside its parent, with defaults taken from it. */
import type { CheckDefinition } from './check.ts'
import { definedChecks, isAnyAddress, nodeServiceOf, serviceCheckId } from './registration.ts'
import { listenAddress, type NodeService, type ServiceDefinition } from './service.ts'
import { isSameName, sidecarId } from '../names/service-name.ts'
import { hostPort } from '../../lib/net/address.ts'

export interface Sidecar {
  service: NodeService
  checks: CheckDefinition[]
}

/** Returns undefined if the definition has no sidecar. `port` allocates a port, and is called only if the sidecar's definition has none. */
export function expandSidecar(
  definition: ServiceDefinition,
  parent: NodeService,
  { nodeAddress, port }: { nodeAddress: string; port: () => number },
): Sidecar | undefined {
  const given = definition.connect?.sidecarService
  if (!given) return undefined
  const own = nodeServiceOf({ ...given, name: given.name || `${parent.service}-sidecar-proxy` })
  const service: NodeService = {
    ...own,
    kind: 'connect-proxy',
    id: sidecarId(parent.id),
    address: own.address || parent.address,
    tags: own.tags.length > 0 ? own.tags : parent.tags,
    meta: Object.keys(own.meta ?? {}).length > 0 ? own.meta : parent.meta,
    locality: own.locality ?? parent.locality,
    port: own.port || (own.socketPath ? undefined : port()),
    proxy: {
      ...own.proxy,
      destinationServiceName: own.proxy.destinationServiceName || parent.service,
      destinationServiceId: own.proxy.destinationServiceId || parent.id,
      localServiceAddress: own.proxy.localServiceAddress || '127.0.0.1',
      ...localApp(own, parent),
    },
  }
  const checks = definedChecks(given)
  return { service, checks: checks.length > 0 ? checks : defaultChecks(service, parent.id, nodeAddress) }
}

/**
 * Returns the IDs that a sidecar's checks may have. A sidecar that defines no checks gets the default ones: two checks, or one if it
 * listens on a unix socket.
 */
export function sidecarCheckIds(parentId: string, given: Parameters<typeof definedChecks>[0]): string[] {
  const own = definedChecks(given)
  const lists = own.length > 0 ? [own] : [[{}], [{}, {}]]
  return lists.flatMap(checks => checks.map((_, i) => serviceCheckId(sidecarId(parentId), checks, i)))
}

/**
 * True if the service is the sidecar of `parent`. Having the sidecar's ID is not enough, because the proxy of another service may have that
 * ID.
 */
export function isSidecarOf({ service, proxy }: NodeService, parent: NodeService): boolean {
  return (
    proxy.destinationServiceId === parent.id ||
    isSameName(proxy.destinationServiceName ?? '', parent.service) ||
    isSameName(service, `${parent.service}-sidecar-proxy`)
  )
}

function localApp(own: NodeService, parent: NodeService): { localServicePort?: number; localServiceSocketPath?: string } {
  const { localServicePort, localServiceSocketPath } = own.proxy
  if (localServicePort || localServiceSocketPath) return { localServicePort, localServiceSocketPath }
  return parent.socketPath && !parent.port ? { localServiceSocketPath: parent.socketPath } : { localServicePort: parent.port }
}

const listeningCheck = 'Connect Sidecar Listening'

function defaultChecks(service: NodeService, parentId: string, nodeAddress: string): CheckDefinition[] {
  const alias: CheckDefinition = { name: `Connect Sidecar Aliasing ${parentId}`, aliasService: parentId }
  if (!service.port) return [alias]
  return [{ name: listeningCheck, tcp: dialAddress(service, nodeAddress), intervalMs: 10_000 }, alias]
}

/** The address at which this host reaches the sidecar: the one it listens on, or loopback if it listens on all. */
export function dialAddress(service: NodeService, nodeAddress: string): string {
  const { address, port } = listenAddress({ node: { address: nodeAddress }, service })
  const loopback = address.includes(':') ? '::1' : '127.0.0.1'
  return hostPort(address === '' || isAnyAddress(address) ? loopback : address, port)
}

/** Adapts a stored check before it runs, so that a sidecar's default TCP check follows a change of the node's address. */
export function atCurrentAddress(
  { checkId, name }: { checkId: string; name: string },
  definition: CheckDefinition,
  service: NodeService | undefined,
  nodeAddress: string,
): CheckDefinition {
  const isDefault =
    name === listeningCheck &&
    service?.kind === 'connect-proxy' &&
    checkId === `service:${service.id}:1` &&
    definition.tcp?.endsWith(`:${service.port}`)
  return isDefault ? { ...definition, tcp: dialAddress(service, nodeAddress) } : definition
}
