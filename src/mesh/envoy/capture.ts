/**
 * The listeners at which a transparent Envoy gets the redirected connections of its app. They choose a filter chain by a matcher, because Envoy's
 * `filter_chain_match` does not backtrack from a port to an address.
 */
import type { SidecarPlan } from '../plan/plan.ts'
import { names } from '../snapshot/snapshot.ts'
import { isHttpLike } from '../config/protocol.ts'
import { captureAddress } from '../plan/transparent.ts'
import { refusalLogs } from './access-logs.ts'
import type { Configuration } from './configuration.ts'
import { httpManager, readsOriginalDestination, readsServerName, tcpProxy } from './filters.ts'
import { extension, isIpAddress, listenerAt, type Json } from './forms.ts'
import { anyPath, partnerSpellings } from './routes.ts'
import { filtersForHosts, setsHost } from './host-script.ts'

/** Name of the pass-through cluster, as in Consul. */
export const passThrough = 'original-destination'
/**
 * Matches the destinations that are never passed through: loopback addresses, which mean that no rule has redirected the connection, and
 * unknown virtual addresses.
 */
const neverPassed = String.raw`(?:127|2[45]\d)\..*|::1`

/** How calls reach an upstream: a cluster for TCP or routes for HTTP, and the filters that use them. */
export interface UpstreamWay {
  cluster: string | undefined
  routes: Json[] | undefined
  filters: (guards?: readonly Json[]) => Json[]
  refusedMark: string
}

/** A captured destination and its upstream. `port` is 0 for a virtual address. */
interface Row {
  host: string
  port: number
  upstream: string
}

export function addCapture(
  into: Configuration,
  { self, upstreams, names: subscribed }: SidecarPlan,
  wayTo: (upstream: string) => UpstreamWay,
): void {
  if (!self.transparent) return
  const chains = new Map<string, Json[]>()
  const to = (name: string, filters: () => Json[]) => {
    if (!chains.has(name)) chains.set(name, filters())
    return { action: { name, typed_config: { '@type': 'type.googleapis.com/google.protobuf.StringValue', value: name } } }
  }
  const toUpstream = (name: string) => to(name + wayTo(name).refusedMark, wayTo(name).filters)
  // Envoy closes a connection that has no filters.
  const closed = to('?closed', () => [])
  const passed = () => {
    into.put('cluster', { name: passThrough, type: 'ORIGINAL_DST', lb_policy: 'CLUSTER_PROVIDED' })
    return [tcpProxy(self, `upstream.${passThrough}`, passThrough)]
  }
  const outside = self.meshDestinationsOnly ? closed : to('?outside', passed)
  const rows = Object.entries(subscribed.get(names.allCallable)?.byAddress ?? {}).map(([key, upstream]) => {
    const { host = key, port = 0 } = /^\[?(?<host>.*?)\]?:(?<port>\d+)$/.exec(key)?.groups ?? {}
    return { host, port: Number(port), upstream }
  })
  const named = rows.filter(({ host }) => !isIpAddress(host))
  // HTTP requests are routed by their Host header, and other connections by their TLS server name.
  const byHostName = (ofPort: Row[], port: string) => {
    const ofRequests = ofPort.filter(({ upstream }) => isHttpLike(upstreams.get(upstream)?.resource.protocol ?? ''))
    const requests = () => {
      const hosts = ofRequests.map(({ host, upstream }) => ({
        name: host,
        domains: [host, `${host}:${port}`],
        routes: wayTo(upstream).routes,
      }))
      const others = { name: '*', domains: ['*'], routes: [{ match: anyPath, route: { cluster: passThrough, timeout: '0s' } }] }
      into.put('routes', {
        name: `?hosts:${port}`,
        virtual_hosts: self.meshDestinationsOnly ? hosts : [...hosts, others],
        request_headers_to_remove: partnerSpellings,
      })
      return [
        httpManager(self, `destination_${port}`, `?hosts:${port}`, filtersForHosts(hosts.some(({ routes = [] }) => setsHost(routes)))),
      ]
    }
    const addresses = ofPort.flatMap(row =>
      (into.around.destinations?.get(`${row.host}:${port}`) ?? []).map(host => Object.assign({}, row, { host })),
    )
    // A connection without a TLS server name is matched by its destination address.
    const unnamed = byValue(
      'DestinationIP',
      cases(addresses, 'host', ([row]) => toUpstream(row!.upstream)),
      outside,
    )
    const other = addresses.length === 0 ? outside : byRegex('ServerName', '.+', outside, unnamed)
    const plain = ofRequests.length === 0 ? other : byValue('TransportProtocol', [['tls', other]], to(`?hosts:${port}`, requests))
    return byValue(
      'ServerName',
      cases(ofPort, 'host', ([row]) => toUpstream(row!.upstream)),
      plain,
    )
  }
  const unlisted = byValue('DestinationPort', cases(named, 'port', byHostName), outside)
  const byPort = (ofHost: Row[]) =>
    ofHost[0]!.port === 0
      ? toUpstream(ofHost[0]!.upstream)
      : byValue(
          'DestinationPort',
          cases(ofHost, 'port', ([row]) => toUpstream(row!.upstream)),
          unlisted,
        )
  const others = byRegex('DestinationIP', neverPassed, closed, unlisted)
  const ofAddresses = rows.filter(({ host }) => isIpAddress(host) && !/^127\.|^::1$/.test(host))
  const { matcher } = byValue('DestinationIP', cases(ofAddresses, 'host', byPort), others)
  const members = {
    listener_filters: [readsOriginalDestination, ...[...new Set(named.map(each => each.port))].map(serverNameAt)],
    listener_filters_timeout: '1s',
    continue_on_listener_filters_timeout: true,
    filter_chain_matcher: matcher,
    filter_chains: [...chains].map(([name, filters]) => ({ name, filters })),
    traffic_direction: 'OUTBOUND',
    access_log: refusalLogs(self),
    // Bind even if the host does not have the address ::1.
    freebind: true,
  }
  for (const address of [captureAddress(self.service), '127.0.0.1', '::1'])
    into.put('listener', listenerAt('outbound_listener', { address, port: self.transparent.outboundPort }, members))
}

function serverNameAt(port: number): Json {
  return { ...readsServerName, filter_disabled: { not_match: { destination_port_range: { start: port, end: port + 1 } } } }
}

function cases(rows: readonly Row[], by: 'host' | 'port', onMatch: (group: Row[], value: string) => Json): [string, Json][] {
  const groups = new Map<string, Row[]>()
  for (const row of rows) groups.set(String(row[by]), [...(groups.get(String(row[by])) ?? []), row])
  return [...groups].map(([value, group]) => [value, onMatch(group, value)])
}

function input(what: string): Json {
  return extension(what, `matching.common_inputs.network.v3.${what}Input`)
}

function byRegex(what: string, regex: string, on_match: Json, on_no_match: Json): Json {
  const predicate = { single_predicate: { input: input(what), value_match: { safe_regex: { google_re2: {}, regex } } } }
  return { matcher: { matcher_list: { matchers: [{ predicate, on_match }] }, on_no_match } }
}

function byValue(what: string, all: [value: string, onMatch: Json][], on_no_match: Json): Json {
  if (all.length === 0) return on_no_match
  return { matcher: { matcher_tree: { input: input(what), exact_match_map: { map: Object.fromEntries(all) } }, on_no_match } }
}
