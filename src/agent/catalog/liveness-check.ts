/** The check that says whether a server hears of a node. Only servers write it; its texts are those that tools for Consul know. */
import { aggregateStatus, type HealthCheck } from '../../mesh/catalog/check.ts'
import type { Node } from '../../mesh/catalog/node.ts'
import type { CheckServiceNode } from '../../mesh/catalog/service.ts'

export const livenessId = 'serfHealth'

const alive = { status: 'passing', output: 'Agent alive and reachable' }
const lost = { status: 'critical', output: 'Agent not live or unreachable' }

export function livenessCheck(isAlive: boolean): Pick<HealthCheck, 'checkId' | 'name' | 'status' | 'output'> {
  return { checkId: livenessId, name: 'Serf Health Status', ...(isAlive ? alive : lost) }
}

/** Of that check on the node of a proxy without an agent. */
export const proxyLivenessName = 'Proxy Alive'

/** Metadata of the node of a proxy without an agent: the server that judges it, if several share the store. */
export const proxyNodeMark = 'isthmus-proxy-node'

export function isProxyNode({ meta }: Pick<Node, 'meta'>): boolean {
  return meta?.[proxyNodeMark] !== undefined
}

/** No server hears the agent or the proxy of the node with these checks. */
export function isNodeLost(checks: readonly HealthCheck[]): boolean {
  return checks.some(({ checkId, status }) => checkId === livenessId && status === lost.status)
}

/** True for a check that fails only because no server hears the agent of its node. Its sidecars may still answer; a lost proxy gets no calls. */
export function isOfLostAgent({ checkId, name, status, output }: HealthCheck, isImported: boolean): boolean {
  return status === lost.status && (isImported ? output === lost.output : checkId === livenessId && name !== proxyLivenessName)
}

/** The output of the one check that peers get for an instance. It is empty, as in Consul, unless only the agent is lost. */
export function exportedOutput(checks: readonly HealthCheck[]): string {
  const others = checks.filter(each => !isOfLostAgent(each, false))
  return others.length < checks.length && ['passing', 'warning'].includes(aggregateStatus(others)) ? lost.output : ''
}

/** How many instances get calls, and how many of these are on a node whose agent no server hears. */
export function servingInstances(instances: readonly CheckServiceNode[]): { healthy: number; lost: number } {
  const isUp = (checks: readonly HealthCheck[]) => ['passing', 'warning'].includes(aggregateStatus(checks))
  const serving = instances.filter(({ node, checks }) => isUp(checks.filter(each => !isOfLostAgent(each, Boolean(node.peerName)))))
  return { healthy: serving.length, lost: serving.filter(({ checks }) => !isUp(checks)).length }
}
