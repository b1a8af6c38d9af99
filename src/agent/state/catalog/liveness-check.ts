/**
 * The `serfHealth` check says whether a server still hears from a node. Only servers write it. Its texts match Consul's, for existing
 * tools.
 */
import { aggregateStatus, type HealthCheck } from '../../../mesh/catalog/check.ts'
import type { Node } from '../../../mesh/catalog/node.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'

export const livenessId = 'serfHealth'

const alive = { status: 'passing', output: 'Agent alive and reachable' }
const lost = { status: 'critical', output: 'Agent not live or unreachable' }

export function livenessCheck(isAlive: boolean): Pick<HealthCheck, 'checkId' | 'name' | 'status' | 'output'> {
  return { checkId: livenessId, name: 'Serf Health Status', ...(isAlive ? alive : lost) }
}

/** Name of the liveness check on the node of an agentless proxy. */
export const proxyLivenessName = 'Proxy Alive'

/**
 * Node metadata key that marks the node of an agentless proxy. If several servers share the store, the value names the server that monitors
 * the proxy.
 */
export const proxyNodeMark = 'isthmus-proxy-node'

export function isProxyNode({ meta }: Pick<Node, 'meta'>): boolean {
  return meta?.[proxyNodeMark] !== undefined
}

/** True if these checks say that no server hears from the node's agent or agentless proxy. */
export function isNodeLost(checks: readonly HealthCheck[]): boolean {
  return checks.some(({ checkId, status }) => checkId === livenessId && status === lost.status)
}

/**
 * True if the check fails only because no server hears from the node's agent, whose sidecars may still answer. False for an unreachable
 * agentless proxy, which gets no calls.
 */
export function isOfLostAgent({ checkId, name, status, output }: HealthCheck, isImported: boolean): boolean {
  return status === lost.status && (isImported ? output === lost.output : checkId === livenessId && name !== proxyLivenessName)
}

/** The output of the one check that peers get for an instance. It is empty, as in Consul, unless the only failure is an unreachable agent. */
export function exportedOutput(checks: readonly HealthCheck[]): string {
  const others = checks.filter(each => !isOfLostAgent(each, false))
  return others.length < checks.length && ['passing', 'warning'].includes(aggregateStatus(others)) ? lost.output : ''
}

/**
 * Returns the checks of an instance that count for peers. A lost host of `isthmus up` may return while no server can report that, so peers
 * keep trying its gateway and apps, although their checks failed when it shut down. Maintenance still applies.
 */
export function exportedChecks({ node, checks }: CheckServiceNode): readonly HealthCheck[] {
  if (!isHostOfUp(node.meta) || !isNodeLost(checks)) return checks
  return checks.filter(each => each.checkId === livenessId || aggregateStatus([each]) === 'maintenance')
}

/** Counts the instances that receive traffic (`healthy`), and how many of those are on a node whose agent no server can reach (`lost`). */
export function servingInstances(instances: readonly CheckServiceNode[]): { healthy: number; lost: number } {
  const isUp = (checks: readonly HealthCheck[]) => ['passing', 'warning'].includes(aggregateStatus(checks))
  const serving = instances.filter(({ node, checks }) => isUp(checks.filter(each => !isOfLostAgent(each, Boolean(node.peerName)))))
  return { healthy: serving.length, lost: serving.filter(({ checks }) => !isUp(checks)).length }
}
