/** Turns an api-gateway entry and its routes into the listeners of its proxies. The entry's listeners on the same port are merged into one. */
import { isObject } from '../../lib/shape.ts'
import type { HeaderModifiers } from '../config/entry-members.ts'
import { redirectMeta, type ApiGateway, type HttpRoute } from '../config/gateway-entry.ts'
import { hostsOf, protocolOf, routesOf, type ApiListener, type Route } from './binding.ts'
import { requirementsOf } from './edge-tokens.ts'
import { EdgeMatch, type EdgeHost, type EdgeListener, type EdgeRule, type EdgeTls } from '../snapshot/edge-listener.ts'
import { anyRequest, dialledName, type EdgeSources } from './sources.ts'

type Rule = NonNullable<HttpRoute['rules']>[number]
type Filters = Rule['filters']

export function apiListeners(gateway: ApiGateway, routes: readonly Route[], sources: EdgeSources): EdgeListener[] {
  const ports = [...new Set(gateway.listeners.map(({ port }) => port))]
  const redirectPort = Number(gateway.meta?.[redirectMeta])
  return ports.map(port => {
    const all = gateway.listeners.filter(each => each.port === port)
    const listeners = all.filter(each => isAlike(each, all[0]!))
    const protocol = protocolOf(all[0]!)
    const tls = tlsOf(listeners, sources)
    if (protocol === 'http' && !tls && redirectPort > 0) return { port, protocol, hosts: [], redirectPort }
    return { port, protocol, ...(tls && { tls }), hosts: hostsAt(listeners, gateway, routes) }
  })
}

/** A host that several listeners serve gets the JWT policies of all of them, so that one listener cannot be used to bypass another. */
function hostsAt(listeners: readonly ApiListener[], gateway: ApiGateway, routes: readonly Route[]): EdgeHost[] {
  const byHost = new Map<string, { listeners: Set<ApiListener>; routes: Set<Route> }>()
  for (const listener of listeners) {
    for (const route of routesOf(listener, gateway, routes)) {
      for (const name of hostsOf(route, listener)) {
        const host = byHost.get(name) ?? { listeners: new Set(), routes: new Set() }
        host.listeners.add(listener)
        host.routes.add(route)
        byHost.set(name, host)
      }
    }
  }
  return [...byHost].map(([name, host]) => ({
    name,
    rules: [...host.routes].flatMap(route => rulesOf(route, [...host.listeners])).sort(byPrecedence),
  }))
}

const hasTls = ({ tls }: ApiListener) => Boolean(tls.certificates?.length)

/** True if two listeners can share a port. */
export function isAlike(a: ApiListener, b: ApiListener): boolean {
  return protocolOf(a) === protocolOf(b) && hasTls(a) === hasTls(b)
}

function tlsOf(listeners: readonly ApiListener[], sources: EdgeSources): EdgeTls | undefined {
  if (!hasTls(listeners[0]!)) return undefined
  const { minVersion, maxVersion, cipherSuites } = listeners[0]!.tls
  const certificates = listeners.flatMap(({ tls }) => tls.certificates!).flatMap(({ kind, name }) => sources.certificate(kind, name) ?? [])
  return { certificates, minVersion, maxVersion, cipherSuites: cipherSuites ?? [] }
}

/** Orders rules by precedence: the longer path first, then more header conditions, more query conditions, an exact path, and a method. */
function byPrecedence({ match: a }: EdgeRule, { match: b }: EdgeRule): number {
  return (
    b.path.value.length - a.path.value.length ||
    b.headers.length - a.headers.length ||
    b.query.length - a.query.length ||
    Number(b.path.match === 'exact') - Number(a.path.match === 'exact') ||
    Number(b.method !== '') - Number(a.method !== '')
  )
}

export function rulesOf(route: Route, listeners: readonly ApiListener[] = []): EdgeRule[] {
  const entry = `${route.kind}/${route.name}`
  if (route.kind === 'tcp-route')
    return [
      {
        entry,
        match: anyRequest,
        targets: [{ service: dialledName(route.services![0]!), weight: 1, requestHeaders: [], responseHeaders: [] }],
      },
    ]
  return (route.rules ?? []).flatMap(({ matches, filters, responseFilters, services }, i) => {
    const targets = services.map(({ name, partition, weight, filters: own, responseFilters: ownResponse }) => {
      const rewrite = rewriteOf(own.urlRewrite ?? filters.urlRewrite)
      const requestHeaders = [...editsOf(filters), ...editsOf(own)]
      const responseHeaders = [...editsOf(ownResponse), ...editsOf(responseFilters)]
      const limits = { ...(own.retryFilter ?? filters.retryFilter), ...(own.timeoutFilter ?? filters.timeoutFilter) }
      const optional = { ...(rewrite && { rewrite }), ...(Object.keys(limits).length > 0 && { limits }) }
      return { service: dialledName({ name, partition }), weight: Math.max(1, weight), requestHeaders, responseHeaders, ...optional }
    })
    const jwt = requirementsOf(filters.jwt, listeners)
    const all = matches.length === 0 ? [everything] : matches.flatMap(each => matchOf(each) ?? [])
    return all.map(match => ({ entry: `${entry}[${i}]`, match, targets, ...(jwt.length > 0 && { jwt }) }))
  })
}

const everything: EdgeMatch = { ...anyRequest, path: { match: 'prefix', value: '/' } }

/** Returns undefined for an invalid match, which data before format 4 may have. Such a match applies to no request. */
export function matchOf({ path, method, headers, query }: Rule['matches'][number]): EdgeMatch | undefined {
  const values = (given: typeof headers) => (given ?? []).map(each => ({ name: each['Name'], match: each['Match'], value: each['Value'] }))
  const match = {
    path: path.match === '' ? everything.path : path,
    method: method.toUpperCase(),
    headers: values(headers),
    query: values(query),
  }
  return EdgeMatch.safeParse(match).data
}

function rewriteOf(rewrite: Filters['urlRewrite']): string {
  const path = Object.entries(rewrite ?? {}).find(([name]) => name.toLowerCase() === 'path')?.[1]
  return typeof path === 'string' ? path : ''
}

function editsOf(filters: Pick<Filters, 'headers'> | undefined): HeaderModifiers[] {
  // HCL writes a block as a list of one map.
  const map = (given: unknown) => {
    const pairs = [given ?? {}].flat().flatMap(each => (isObject(each) ? Object.entries(each) : []))
    return Object.fromEntries(pairs.map(([name, value]) => [name, String(value)]))
  }
  return (filters?.headers ?? []).map(each => ({
    add: map(each['Add']),
    set: map(each['Set']),
    remove: [each['Remove'] ?? []].flat().map(String),
  }))
}
