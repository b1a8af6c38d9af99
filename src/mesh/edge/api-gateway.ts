/** Turns an api-gateway entry and its routes into the listeners of its proxies. Listeners with the same port share one. */
import { isObject } from '../../lib/shape.ts'
import type { HeaderModifiers } from '../config/entry-members.ts'
import { redirectMeta, type ApiGateway, type HttpRoute } from '../config/gateway-entry.ts'
import { hostsOf, protocolOf, routesOf, type ApiListener, type Route } from './binding.ts'
import { EdgeMatch, type EdgeListener, type EdgeRule, type EdgeTls } from './listener.ts'
import { anyRequest, type EdgeSources } from './sources.ts'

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
    const byHost = new Map<string, EdgeRule[]>()
    for (const listener of listeners) {
      for (const route of routesOf(listener, gateway, routes))
        for (const host of hostsOf(route, listener)) byHost.set(host, [...(byHost.get(host) ?? []), ...rulesOf(route)])
    }
    return { port, protocol, ...(tls && { tls }), hosts: [...byHost].map(([name, rules]) => ({ name, rules: rules.sort(byPrecedence) })) }
  })
}

const hasTls = ({ tls }: ApiListener) => Boolean(tls.certificates?.length)

/** They can share a port. */
export function isAlike(a: ApiListener, b: ApiListener): boolean {
  return protocolOf(a) === protocolOf(b) && hasTls(a) === hasTls(b)
}

function tlsOf(listeners: readonly ApiListener[], sources: EdgeSources): EdgeTls | undefined {
  if (!hasTls(listeners[0]!)) return undefined
  const { minVersion, maxVersion, cipherSuites } = listeners[0]!.tls
  const certificates = listeners.flatMap(({ tls }) => tls.certificates!).flatMap(({ kind, name }) => sources.certificate(kind, name) ?? [])
  return { certificates, minVersion, maxVersion, cipherSuites: cipherSuites ?? [] }
}

/** The longer path first, then the match with more headers, then with more query parameters. Then an exact path, and then a method. */
function byPrecedence({ match: a }: EdgeRule, { match: b }: EdgeRule): number {
  return (
    b.path.value.length - a.path.value.length ||
    b.headers.length - a.headers.length ||
    b.query.length - a.query.length ||
    Number(b.path.match === 'exact') - Number(a.path.match === 'exact') ||
    Number(b.method !== '') - Number(a.method !== '')
  )
}

export function rulesOf(route: Route): EdgeRule[] {
  const entry = `${route.kind}/${route.name}`
  if (route.kind === 'tcp-route')
    return [
      { entry, match: anyRequest, targets: [{ service: route.services![0]!.name, weight: 1, requestHeaders: [], responseHeaders: [] }] },
    ]
  return (route.rules ?? []).flatMap(({ matches, filters, services }, i) => {
    const targets = services.map(({ name, weight, filters: own }) => {
      const rewrite = rewriteOf(own.urlRewrite ?? filters.urlRewrite)
      const requestHeaders = [...editsOf(filters), ...editsOf(own)]
      return { service: name, weight: Math.max(1, weight), requestHeaders, responseHeaders: [], ...(rewrite && { rewrite }) }
    })
    const all = matches.length === 0 ? [everything] : matches.flatMap(each => matchOf(each) ?? [])
    return all.map(match => ({ entry: `${entry}[${i}]`, match, targets }))
  })
}

const everything: EdgeMatch = { ...anyRequest, path: { match: 'prefix', value: '/' } }

/** Undefined for one that an earlier release has stored unchecked: it matches nothing. */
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

function editsOf({ headers }: Filters): HeaderModifiers[] {
  // HCL writes a block as a list of one map.
  const map = (given: unknown) => {
    const pairs = [given ?? {}].flat().flatMap(each => (isObject(each) ? Object.entries(each) : []))
    return Object.fromEntries(pairs.map(([name, value]) => [name, String(value)]))
  }
  return (headers ?? []).map(each => ({ add: map(each['Add']), set: map(each['Set']), remove: [each['Remove'] ?? []].flat().map(String) }))
}
