/**
 * Permissions for registering and removing, in the catalog and at this agent: `service:write` for the service of each record written or
 * replaced, `node:write` for a node and its own checks. Replacing a record needs the same permissions as removing it.
 */
import { compareText } from '../../../../../lib/collections/order.ts'
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import { kindPermissions } from '../../../../../mesh/acl/service-permissions.ts'
import type { CheckDefinition, HealthCheck } from '../../../../../mesh/catalog/check.ts'
import type { Node } from '../../../../../mesh/catalog/node.ts'
import { definedChecks, serviceCheckId } from '../../../../../mesh/catalog/registration.ts'
import { isSameName, sidecarId } from '../../../../../mesh/names/service-name.ts'
import type { NodeService, ServiceDefinition } from '../../../../../mesh/catalog/service.ts'
import type { RegisterRequest } from '../../../../state/catalog/catalog.ts'
import { livenessId } from '../../../../state/catalog/liveness-check.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import type { LocalAgent } from '../../../../nodes/local/local-agent.ts'
import { sidecarCheckIds } from '../../../../../mesh/catalog/sidecar-service.ts'
import type { Asked } from '../../needs.ts'
import type { LocalParts } from '../../parts.ts'

export const writeService = (name: string): Permission => ({ resource: 'service', access: 'write', name })
export const writeNode = (name: string): Permission => ({ resource: 'node', access: 'write', name })

type Owned = Pick<HealthCheck, 'serviceId' | 'serviceName'>

function writeCheck({ serviceId, serviceName }: Owned, node: string): Permission {
  return serviceId === '' ? writeNode(node) : writeService(serviceName)
}

/** The name of the local service with the id in the path; undefined if there is none. */
export function localService({ agent, rest }: Asked<LocalParts>): string | undefined {
  return agent.localAgent.service(rest)?.service
}

/** The permission to change the local check in the path; none if it does not exist. */
export function localCheckWrite({ agent, rest }: Asked<LocalParts>): Permission[] {
  const check = agent.localAgent.check(rest)
  return check === undefined ? [] : [writeCheck(check, agent.config.nodeName)]
}

/**
 * The permissions to register a service: for the service and its sidecar, for the services and checks that they replace, and for the
 * services that they proxy.
 */
export function registerServicePermissions(definition: ServiceDefinition, localAgent: LocalAgent, node: string): Permission[] {
  const name = definition.name ?? ''
  const id = definition.id || name
  const sidecar = definition.connect?.sidecarService
  const names = [name, localAgent.service(id)?.service, definition.proxy?.destinationServiceName]
  // A server's `consul` service exists only in the catalog, so the lookup above does not find it.
  if (id === 'consul') names.push(id)
  const ownChecks = definedChecks(definition)
  const checkIds = ownChecks.map((_, i) => serviceCheckId(id, ownChecks, i))
  if (sidecar !== undefined) {
    const own = sidecarId(id)
    checkIds.push(...sidecarCheckIds(id, sidecar))
    names.push(sidecar.name || `${name}-sidecar-proxy`, localAgent.service(own)?.service, sidecar.proxy?.destinationServiceName)
  }
  const checks = [...ownChecks, ...definedChecks(sidecar ?? {})].filter(each => each.aliasService !== id)
  return [
    ...[...new Set(names.filter(each => each !== undefined && each !== ''))].map(each => writeService(each!)),
    ...kindPermissions(definition.kind, name),
    ...kindPermissions(sidecar?.kind, sidecar?.name),
    ...checkIds.flatMap(each => replaceCheckPermissions(each, localAgent, node)),
    ...checks.flatMap(each => aliasPermissions(each, localAgent)),
  ]
}

/**
 * The permission to replace the check that has this ID at this agent. The liveness check belongs to the node, and exists only in the
 * catalog.
 */
function replaceCheckPermissions(checkId: string, localAgent: LocalAgent, node: string): Permission[] {
  if (checkId === livenessId) return [writeNode(node)]
  const replaced = localAgent.check(checkId)
  return replaced === undefined ? [] : [writeCheck(replaced, node)]
}

/** An alias check needs read permission for its target, because it reveals the target's health and output. */
function aliasPermissions({ aliasService = '', aliasNode = '' }: CheckDefinition, localAgent: LocalAgent): Permission[] {
  const permissions: Permission[] = []
  if (aliasNode !== '') permissions.push({ resource: 'node', access: 'read', name: aliasNode })
  // The name of a service on another node, or of one that is not registered yet, is taken to be its id.
  const name = (aliasNode === '' ? localAgent.service(aliasService)?.service : undefined) ?? aliasService
  if (name !== '') permissions.push({ resource: 'service', access: 'read', name })
  return permissions
}

export function registerCheckPermissions(definition: CheckDefinition, localAgent: LocalAgent, node: string): Permission[] {
  const serviceId = definition.serviceId ?? ''
  const service = localAgent.service(serviceId)
  // A check of an unknown service needs no permission here, because its registration is refused later.
  const own = serviceId === '' ? [writeNode(node)] : service === undefined ? [] : [writeService(service.service)]
  const replaced = replaceCheckPermissions(definition.id || definition.name || '', localAgent, node)
  return [...own, ...replaced, ...aliasPermissions(definition, localAgent)]
}

/**
 * The permissions for a catalog registration. An unchanged node needs no permission, so `service:write` is enough to register a service on
 * it.
 */
export function registerPermissions(request: RegisterRequest, tables: Tables): Permission[] {
  const { node, service } = request
  const known = tables.node(node).value
  const changesNode = known === undefined || (request.skipNodeUpdate !== true && !isSameNode(known, request))
  return [
    ...(service ? catalogServicePermissions(node, service, tables) : []),
    ...(changesNode ? [writeNode(node)] : []),
    ...[...(request.check ? [request.check] : []), ...(request.checks ?? [])].flatMap(check =>
      checkPermissions(node, check, tables, service),
    ),
  ]
}

/** The permissions to deregister from the catalog, for callers without `node:write`, which would allow everything on the node. */
export function deregisterPermissions(
  { node, serviceId = '', checkId = '' }: { node: string; serviceId?: string; checkId?: string },
  tables: Tables,
): Permission[] {
  const service = tables.serviceOf(node, serviceId)?.service
  const owner = serviceId === '' ? tables.checkOf(node, checkId)?.serviceName : service
  return owner ? [writeService(owner)] : [writeNode(node)]
}

/**
 * Like `servicePermissions`, but a proxy on a node with an agent also needs `node:write`. Such proxies follow the catalog and would connect
 * to whatever is written there, so only their agent may configure them.
 */
export function catalogServicePermissions(node: string, service: Partial<NodeService>, tables: Tables): Permission[] {
  const isOfLiveNode = service.kind && tables.checkOf(node, livenessId)
  return [...servicePermissions(node, service, tables), ...(isOfLiveNode ? [writeNode(node)] : [])]
}

export function servicePermissions(node: string, service: Partial<NodeService>, tables: Tables): Permission[] {
  const name = service.service ?? ''
  const replaced = tables.serviceOf(node, service.id || name)?.service
  const behind = service.kind === 'connect-proxy' ? service.proxy?.destinationServiceName : undefined
  const names = new Set([name, replaced, behind].filter(each => each !== undefined && each !== ''))
  return [...[...names].map(each => writeService(each!)), ...kindPermissions(service.kind, name)]
}

export function checkPermissions(
  node: string,
  check: Partial<HealthCheck>,
  tables: Tables,
  registered?: Partial<NodeService>,
): Permission[] {
  const { serviceId = '' } = check
  const registeredId = registered?.id || registered?.service
  const owner = serviceId === registeredId ? registered?.service : tables.serviceOf(node, serviceId)?.service
  // A check of an unknown service needs no permission here, because its registration is refused later.
  const own = serviceId === '' ? [writeNode(node)] : owner === undefined ? [] : [writeService(owner)]
  // An exposed port needs `node:write`, because the sidecar would open that port.
  if (check.exposedPort) own.push(writeNode(node))
  const replaced = tables.checkOf(node, check.checkId || check.name || '')
  return replaced === undefined || replaced.serviceId === serviceId ? own : [...own, writeCheck(replaced, node)]
}

function isSameNode(known: Node, request: RegisterRequest): boolean {
  const sorted = (map: Record<string, string> | null | undefined) =>
    Object.entries(map ?? {}).sort(([one], [other]) => compareText(one, other))
  const same = (a: Record<string, string> | null | undefined, b: Record<string, string> | null | undefined) =>
    JSON.stringify(sorted(a)) === JSON.stringify(sorted(b))
  return (
    isSameName(known.node, request.node ?? '') &&
    known.id === (request.id ?? '') &&
    known.address === (request.address ?? '') &&
    same(known.taggedAddresses, request.taggedAddresses) &&
    same(known.meta, request.nodeMeta) &&
    JSON.stringify(known.locality ?? null) === JSON.stringify(request.locality ?? null)
  )
}
