/** Says in plain words why an upstream cannot be called, where the catalog knows more than the proxy. */
import { advised, isthmus, isthmusThere } from '../../../lib/text/advice.ts'
import type { Explained, FailureReason } from '../../../mesh/failures/failure-reasons.ts'
import type { Target } from '../../../wire/proxies/traffic-report.ts'
import { servingInstances } from '../../state/catalog/liveness-check.ts'
import { callingPartitions } from '../../state/catalog/partition-exports.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { ClosedUpstream } from './closed-upstreams.ts'

const unreached: ReadonlySet<string> = new Set<FailureReason>(['no-endpoint', 'no-healthy-endpoint', 'no-gateway', 'endpoint-unreachable'])

/**
 * Explains why a target in another partition is unreachable. The target's name comes from a proxy and is untrusted, so only that partition's
 * exports are read unless they export the service to this partition.
 */
export function explainUnreached(reason: string, target: Target, tables: Tables, datacenter: string): Explained | undefined {
  const { service, partition, throughGateways } = target
  if (!partition || !unreached.has(reason)) return undefined
  const foreign = tables.foreign(partition)
  const callers = foreign.read(each => callingPartitions(each, service, { datacenter, trustDomain: '' })).value
  if (!callers.includes(tables.partitionName)) {
    const advice = 'Ask its operator to export it, or remove it from the upstreams and routes.'
    return { cause: `partition ${partition} does not export ${service} to this one`, advice }
  }
  const hasGateway = servingInstances(foreign.gateways().value).healthy > 0
  // If the other partition has a gateway, the only gateway that can be missing is this partition's, which the mode `local` needs.
  const lacksOwn = reason === 'no-gateway' && tables.gateways().value.length === 0
  if (throughGateways && (!hasGateway || lacksOwn)) {
    const lacking = hasGateway ? tables.partitionName : partition
    const advice = `Its operator starts one with: ${isthmusThere`gateway --partition ${lacking} --address HOST:PORT`}`
    return { cause: `partition ${lacking} has no healthy mesh gateway`, advice }
  }
  const { healthy, lost } = servingInstances(foreign.connectInstances(service).value)
  const advice = 'Tell its operator; isthmus top there names the cause.'
  if (healthy === 0) return { cause: `partition ${partition} has no healthy instance of ${service} in the mesh`, advice }
  if (lost === healthy) return { cause: `no host of ${service} in partition ${partition} answers, nor does its agent`, advice }
  return undefined
}

export function explainClosed({ service, peer, reason, refusal }: ClosedUpstream): Required<Explained> {
  switch (reason) {
    case 'unknown-peer':
      return { cause: `there is no peering ${peer}`, advice: 'Establish it, or remove the upstream.' }
    case 'peering-down':
      return { cause: `the peering ${peer} is not active`, advice: advised`See why: ${isthmus`peering read --name ${peer}`}` }
    case 'not-exported':
      return {
        cause: `${peer} does not export ${service} to this cluster`,
        advice: 'Ask its operator to export it, or remove the upstream.',
      }
    case 'no-instance':
      return { cause: `${service} is down, because ${peer} has no instance of it`, advice: 'Tell its operator.' }
    case 'no-sidecar':
      return { cause: `${service} has no sidecar in ${peer}`, advice: 'Tell its operator.' }
    case 'no-address':
      return {
        cause: `${peer} has no mesh gateway, or no sidecar of ${service}`,
        advice: 'Tell its operator; isthmus top there names a missing gateway.',
      }
    case 'refused':
      return refusal!
    case 'unbound':
      return { cause: 'its sidecar cannot bind the port', advice: "The sidecar's log says why; free the port, or register another one." }
  }
}
