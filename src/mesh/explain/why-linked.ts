/** The part of `why` about a service behind a terminating gateway: whether one is registered, and the instances that it dials. */
import { advised, isthmus } from '../../lib/text/advice.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import type { Endpoint } from '../snapshot/snapshot.ts'
import type { WhyStep } from './why-report.ts'
import { endpointViews } from './why-target.ts'

/** One terminating-gateway entry that links the service. */
export interface LinkFacts {
  gateway: string
  /** Index of the entry's last change. */
  index: number
  /** Plan of one instance of the gateway, reduced to this service; undefined if no instance is registered. */
  plan: SidecarPlan | undefined
}

export interface LinkedCall {
  service: string
  /** The server name with which the call arrives. */
  serverName: string
  /** True if calls may also go to sidecars or to other gateways, so that a fault of this gateway does not fail all calls. */
  hasOthers: boolean
  health: (endpoint: Endpoint) => string
}

export function explainLink(link: LinkFacts, call: LinkedCall): WhyStep {
  const step = linkStep(link, call)
  const from = [{ entry: `terminating-gateway/${link.gateway}`, index: link.index }]
  return { ...step, step: 'gateway', state: step.code === undefined ? 'ok' : call.hasOthers ? 'warning' : 'failed', from }
}

function linkStep({ gateway, plan }: LinkFacts, { service, serverName, health }: LinkedCall): Omit<WhyStep, 'step' | 'state'> {
  const name = `the terminating gateway ${gateway}`
  const [linked] = plan?.linked.values() ?? []
  if (plan === undefined || linked === undefined) {
    const next = advised`start it: ${isthmus`gateway --kind terminating --name ${gateway} --address HOST:PORT`}`
    return { code: 'no-gateway', text: `${service} is linked to ${name}, of which no instance is registered`, next }
  }
  const { serverNames, tls } = linked.resource
  const upstream = plan.upstreams.get(serverNames.find(each => each.name === serverName.toLowerCase())?.upstream ?? '')
  if (upstream === undefined) {
    const next = `it serves the subsets of service-resolver/${service}, and the peers to which the service is exported`
    return { code: 'gateway-route-missing', text: `${name} does not serve ${serverName}`, next }
  }
  const endpoints = endpointViews(upstream.endpoints, health)
  if (endpoints.length === 0) {
    const next = `register ${service} with an address and a port, or check the filter of the subset in service-resolver/${service}`
    return { code: 'no-endpoint', text: `${name} has no instance of ${service} for this target`, next }
  }
  const healthy = endpoints.filter(each => each.healthy).length
  const instances = `${endpoints.length} instance${endpoints.length === 1 ? '' : 's'} of ${service}`
  const text = `${name} passes calls to ${instances}, ${healthy} healthy, ${tls ? 'by TLS' : 'without TLS'}`
  if (healthy === 0)
    return { code: 'no-healthy-endpoint', text, endpoints, next: `find the failing checks with GET /v1/health/service/${service}` }
  const unchecked = [
    `that its token may write ${service}`,
    ...(endpoints.some(({ address }) => /[a-z]/i.test(address) && !address.includes(':')) ? ['DNS resolution of the host names'] : []),
    ...(tls ? ['its TLS files'] : []),
  ]
  return { text, endpoints, details: [`not checked here, but in the log of the gateway: ${unchecked.join(', ')}`] }
}
