/** Decides which routes are bound to which listeners of an API gateway. The listeners of the proxies and the status conditions both follow from this. */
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

/** Why a route is not accepted. One with services is bound all the same: its hosts must not fall to other routes, and its other rules go on. */
export function routeProblem(route: Route, sources: EdgeSources): { reason: string; message: string } | undefined {
  const services = backendsOf(route)
  if (services.length === 0) return { reason: 'NoUpstreamServicesTargeted', message: 'route must target at least one upstream service' }
  // The protocol of a service in another partition is that partition's matter.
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

/** The hosts under which a listener serves a route: those that both allow. */
export function hostsOf(route: Route, listener: ApiListener): string[] {
  if (route.kind === 'tcp-route') return ['*']
  const allowed = listener.hostname.toLowerCase() || '*'
  if (!route.hostnames?.length) return [allowed]
  const fits = (host: string) => (allowed.startsWith('*') ? host.endsWith(allowed.slice(1)) : host === allowed)
  return route.hostnames.map(host => host.toLowerCase()).filter(fits)
}

/** The listeners that one parent of a route leads to. */
export function listenersOf(route: Route, parent: Parent, gateway: ApiGateway): ApiListener[] {
  if (!isParent(parent, gateway)) return []
  return gateway.listeners.filter(
    listener =>
      (parent.sectionName === '' || parent.sectionName === listener.name) &&
      `${protocolOf(listener)}-route` === route.kind &&
      hostsOf(route, listener).length > 0,
  )
}

/** Oldest first: of routes that match alike, and of several for a TCP listener, that one counts. */
export function routesOf(listener: ApiListener, gateway: ApiGateway, routes: readonly Route[]): Route[] {
  return routes
    .filter(route => route.parents?.some(parent => listenersOf(route, parent, gateway).includes(listener)))
    .filter(route => servicesOf(route).length > 0)
    .sort((a, b) => a.createIndex - b.createIndex)
}
