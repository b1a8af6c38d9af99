/**
 * Decides which routes are bound (attached) to which listeners of an API gateway. Both the listeners that its proxies get and its status
 * conditions are derived from the result.
 */
import type { ApiGateway, HttpRoute, TcpRoute } from '../config/gateway-entry.ts'
import { isHttpLike } from '../config/protocol.ts'
import { isSameName } from '../names/service-name.ts'
import { dialledName, type Backend, type EdgeSources } from './sources.ts'

export type Route = HttpRoute | TcpRoute
export type ApiListener = ApiGateway['listeners'][number]
type Parent = NonNullable<Route['parents']>[number]

export function backendsOf(route: Route): Backend[] {
  return (route.kind === 'tcp-route' ? route.services : route.rules?.flatMap(rule => rule.services)) ?? []
}

export function servicesOf(route: Route): string[] {
  return backendsOf(route).map(dialledName)
}

/**
 * Returns the reason why a route is not accepted, if any. Such a route is still bound to its listeners if it names any service, so that
 * requests for its hosts do not fall through to other routes, and its other rules keep working.
 */
export function routeProblem(route: Route, sources: EdgeSources): { reason: string; message: string } | undefined {
  const services = backendsOf(route)
  if (services.length === 0) return { reason: 'NoUpstreamServicesTargeted', message: 'route must target at least one upstream service' }
  // Only local services are checked; another partition defines the protocols of its own services.
  const own = services.filter(({ partition }) => !partition).map(({ name }) => name)
  const other = own.find(name => isHttpLike(sources.protocolOf(name)) !== (route.kind === 'http-route'))
  if (other === undefined) return undefined
  const message = `route protocol does not match targeted service protocol: ${JSON.stringify(other)} has ${sources.protocolOf(other)}, so calls to it fail; check its name, and Protocol in its service-defaults`
  return { reason: 'InvalidDiscoveryChain', message }
}

export function missingCertificates({ tls }: ApiListener, sources: EdgeSources): Parent[] {
  return (tls.certificates ?? []).filter(({ kind, name }) => sources.certificate(kind, name) === undefined)
}

export function isParent({ kind, name }: Parent, gateway: ApiGateway): boolean {
  return (kind === '' || kind === 'api-gateway') && isSameName(name, gateway.name)
}

export function protocolOf({ protocol }: ApiListener): 'tcp' | 'http' {
  return protocol.toLowerCase() === 'http' ? 'http' : 'tcp'
}

/** Returns the hosts under which a listener serves a route: the host names that both the route and the listener allow. */
export function hostsOf(route: Route, listener: ApiListener): string[] {
  if (route.kind === 'tcp-route') return ['*']
  const allowed = listener.hostname.toLowerCase() || '*'
  if (!route.hostnames?.length) return [allowed]
  const fits = (host: string) => (allowed.startsWith('*') ? host.endsWith(allowed.slice(1)) : host === allowed)
  return route.hostnames.map(host => host.toLowerCase()).filter(fits)
}

/** Returns the gateway's listeners that one parent reference of a route binds to. */
export function listenersOf(route: Route, parent: Parent, gateway: ApiGateway): ApiListener[] {
  if (!isParent(parent, gateway)) return []
  return gateway.listeners.filter(
    listener =>
      (parent.sectionName === '' || parent.sectionName === listener.name) &&
      `${protocolOf(listener)}-route` === route.kind &&
      hostsOf(route, listener).length > 0,
  )
}

/** Returns a listener's routes, oldest first. The oldest route wins among routes with equal matches, and among several on a TCP listener. */
export function routesOf(listener: ApiListener, gateway: ApiGateway, routes: readonly Route[]): Route[] {
  return routes
    .filter(route => route.parents?.some(parent => listenersOf(route, parent, gateway).includes(listener)))
    .filter(route => servicesOf(route).length > 0)
    .sort((a, b) => a.createIndex - b.createIndex)
}
