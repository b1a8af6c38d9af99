/** Limits what a token without `node:write` registers under one service name, so that it cannot exhaust the servers' memory or a host's ports. */
import { MeshError } from '../../../../../lib/errors.ts'
import type { HealthCheck } from '../../../../../mesh/catalog/check.ts'
import { isSameName } from '../../../../../mesh/names/service-name.ts'
import type { NodeService } from '../../../../../mesh/catalog/service.ts'
import { registrantOf, withAddressMark } from '../../registrant.ts'
import type { Call, CommonCall, LocalCall } from '../../route.ts'

export const registrationQuota = {
  /** Maximum JSON size of all instances of the service, with their nodes and checks. */
  bytes: 32 * 1024 * 1024,
  checksPerAgent: 2048,
  /** Half of the default range of sidecar ports. */
  proxiesPerAgent: 128,
} as const

const lengths = new WeakMap<object, number>()

/** Throws if the request adds to a service that has used up its quota. The replaced instance does not count. */
function demandCatalogRoom(call: CommonCall, node: string, { service: name, id }: Partial<NodeService>): void {
  if (!name || registrantOf(call, node).hasNodeWrite) return
  let bytes = call.body.length
  for (const each of call.unfiltered.instances(name).value) {
    if (each.service.id !== (id || name) || !isSameName(each.node.node, node)) bytes += lengthOf(each.service) + lengthOf(each.node)
    for (const check of each.checks) bytes += lengthOf(check)
  }
  if (bytes > registrationQuota.bytes) throw exceeded(name, `${registrationQuota.bytes / 2 ** 20} MiB of instances and checks`)
}

export function demandCheckRoom(call: Call, node: string, { serviceId = '' }: Partial<HealthCheck>): void {
  demandCatalogRoom(call, node, call.unfiltered.serviceOf(node, serviceId) ?? {})
}

/**
 * Checks the quota for an instance that is written directly to the catalog, and returns the instance to store, marked if its address is
 * unverified.
 */
export function admitted<S extends Partial<NodeService>>(call: Call, node: string, service: S, nodeAddress?: string): S {
  demandCatalogRoom(call, node, service)
  return withAddressMark(service, nodeAddress ?? call.unfiltered.node(node).value?.address ?? '', registrantOf(call, node))
}

/**
 * Throws if a registration at this agent exceeds the catalog quota or the per-agent limits. `checkIds` are the checks that the request
 * writes.
 */
export function demandAgentRoom(call: LocalCall, service: NodeService, checkIds: readonly string[]): void {
  const { localAgent, config } = call.agent
  if (registrantOf(call, config.nodeName).hasNodeWrite) return
  demandCatalogRoom(call, config.nodeName, service)
  const { checksPerAgent, proxiesPerAgent } = registrationQuota
  const here = call.unfiltered.instances(service.service).value.filter(each => isSameName(each.node.node, config.nodeName))
  const checks = new Set([...checkIds, ...here.flatMap(each => each.checks.flatMap(check => (check.serviceId ? check.checkId : [])))])
  if (checks.size > checksPerAgent) throw exceeded(service.service, `${checksPerAgent} checks at one agent`)
  if (service.kind && !localAgent.service(service.id) && here.length >= proxiesPerAgent)
    throw exceeded(service.service, `${proxiesPerAgent} proxies at one agent`)
}

function lengthOf(record: object): number {
  if (!lengths.has(record)) lengths.set(record, JSON.stringify(record).length)
  return lengths.get(record)!
}

function exceeded(service: string, limit: string): MeshError {
  return new MeshError(
    'permission-denied',
    `Permission denied: ${service} may have ${limit}; deregister some, or use a token with node:write`,
  )
}
