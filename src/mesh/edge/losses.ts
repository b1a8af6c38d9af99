/** Warnings for a valid write that takes something away from an API gateway: a rule's JWT requirement, or a route that was being served. */
import type { ApiGateway } from '../config/gateway-entry.ts'
import { apiListeners } from './api-gateway.ts'
import type { Route } from './binding.ts'
import type { EdgeHost, EdgeRule } from '../snapshot/edge-listener.ts'
import type { EdgeSources } from './sources.ts'

export interface GatewayState {
  gateway: ApiGateway
  routes: readonly Route[]
}

interface Served {
  port: number
  host: EdgeHost
  rule: EdgeRule
}

function servedBy({ gateway, routes }: GatewayState, sources: EdgeSources): Served[] {
  return apiListeners(gateway, routes, sources).flatMap(({ port, hosts }) =>
    hosts.flatMap(host => host.rules.map(rule => ({ port, host, rule }))),
  )
}

const routeOf = ({ rule }: Served) => rule.entry.replace(/\[\d+\]$/, '')
const placeOf = ({ port, host, rule }: Served) => JSON.stringify([port, host.name, rule.match])
const check = (gateway: string) => `see what they get now: isthmus why ${gateway} URL`

/** `written` is the kind and name of the entry, as in `http-route/shop`. */
export function lossNotes(before: GatewayState | undefined, after: GatewayState, written: string, sources: EdgeSources): string[] {
  const [was, is] = [before ? servedBy(before, sources) : [], servedBy(after, sources)]
  const { name } = after.gateway
  const guarded = new Set(is.filter(({ rule }) => rule.jwt).map(placeOf))
  const opened = was.find(each => each.rule.jwt && !guarded.has(placeOf(each)) && is.some(({ port }) => port === each.port))
  const routes = new Set(is.map(routeOf))
  const dropped = [...new Set(was.map(routeOf))].filter(route => route !== written && !routes.has(route))
  const anyHost = is.find(each => routeOf(each) === written && each.rule.jwt && each.host.name === '*')
  const leadsThere = ({ rule }: Served) => rule.targets.some(({ service }) => anyHost!.rule.targets.some(each => each.service === service))
  const ownHost = anyHost && is.find(each => each.port === anyHost.port && each.host.name !== '*' && !each.rule.jwt && leadsThere(each))
  return [
    opened &&
      `${opened.rule.entry} no longer asks requests for ${opened.rule.match.path.value} at the host ${opened.host.name} for a token; ${check(name)}`,
    dropped.length > 0 &&
      `${dropped[0]!}${dropped.length > 1 ? ` and ${dropped.length - 1} more` : ''} had a listener of ${name}, and now none fits`,
    ownHost && `${written} asks for no token at the host ${ownHost.host.name}, which has routes of its own: name it in Hostnames`,
  ].filter(note => typeof note === 'string')
}
