/**
 * The status conditions of API gateways and routes, in Consul's words. They are computed for each read, so they have no
 * `LastTransitionTime`.
 */
import type { ApiGateway } from '../config/gateway-entry.ts'
import { listenersOf, missingCertificates, protocolOf, routeProblem, routesOf, servicesOf, type Route } from './binding.ts'
import type { EdgeSources } from './sources.ts'

export type Condition = {
  Type: 'Accepted' | 'Bound' | 'ResolvedRefs' | 'Conflicted'
  Status: 'True' | 'False'
  Reason: string
  Message: string
  Resource: { Kind: string; Name: string; SectionName: string }
  LastTransitionTime: null
}

const nothing = { kind: '', name: '', sectionName: '' }

function condition(Type: Condition['Type'], holds: boolean, Reason: string, Message: string, about = nothing): Condition {
  const Resource = { Kind: about.kind, Name: about.name, SectionName: about.sectionName }
  return { Type, Status: holds ? 'True' : 'False', Reason, Message, Resource, LastTransitionTime: null }
}

export function isFault({ Type, Status }: Condition): boolean {
  return (Status === 'True') === (Type === 'Conflicted')
}

export function gatewayConditions(gateway: ApiGateway, routes: readonly Route[], sources: EdgeSources): Condition[] {
  const about = (sectionName: string) => ({ kind: gateway.kind, name: gateway.name, sectionName })
  const references = gateway.listeners.map(listener => {
    const [missing] = missingCertificates(listener, sources)
    return missing
      ? condition(
          'ResolvedRefs',
          false,
          'InvalidCertificateRef',
          `certificate ${JSON.stringify(missing.name)} not found`,
          about(listener.name),
        )
      : condition('ResolvedRefs', true, 'ResolvedRefs', 'resolved refs', about(listener.name))
  })
  const conflicts = gateway.listeners.map(listener =>
    protocolOf(listener) === 'tcp' && routesOf(listener, gateway, routes).length > 1
      ? condition(
          'Conflicted',
          true,
          'RouteConflict',
          'TCP-based listeners currently only support binding a single route',
          about(listener.name),
        )
      : condition('Conflicted', false, 'NoConflict', 'listener has no route conflicts', about(listener.name)),
  )
  const accepted = references.some(isFault)
    ? condition('Accepted', false, 'InvalidCertificates', 'gateway references invalid certificates')
    : condition('Accepted', true, 'Accepted', 'gateway is valid')
  return [...references, accepted, ...conflicts]
}

export function routeConditions(route: Route, gatewayOf: (name: string) => ApiGateway | undefined, sources: EdgeSources): Condition[] {
  const problem = routeProblem(route, sources)
  const bound = (route.parents ?? []).map(parent => {
    const about = { ...parent, kind: parent.kind || 'api-gateway' }
    const gateway = gatewayOf(parent.name)
    if (gateway === undefined) return condition('Bound', false, 'GatewayNotFound', 'gateway was not found', about)
    const isEmpty = servicesOf(route).length === 0
    if (!isEmpty && listenersOf(route, parent, gateway).length > 0)
      return condition('Bound', true, 'Bound', 'successfully bound route', about)
    const why = isEmpty ? 'route has not been accepted' : 'no listener has its section name, its protocol and one of its hostnames'
    return condition('Bound', false, 'FailedToBind', `failed to bind route to gateway ${gateway.name}: ${why}`, about)
  })
  return [condition('Accepted', !problem, problem?.reason ?? 'Accepted', problem?.message ?? 'route is valid'), ...bound]
}
