/**
 * The listeners at which a transparent Envoy gets the redirected connections of its app. They choose a filter chain by a matcher, because Envoy's
 * `filter_chain_match` does not backtrack from a port to an address.
 */
import type { SidecarPlan } from '../plan/plan.ts'
import { names } from '../plan/snapshot.ts'
import { captureAddress } from '../transparent.ts'
import type { Configuration } from './configuration.ts'
import { readsOriginalDestination, refusalLogs, tcpProxy } from './filters.ts'
import { extension, listenerAt, type Json } from './forms.ts'

/** As in Consul. */
export const passThrough = 'original-destination'
/** Connections that no rule has redirected, and unknown virtual addresses. */
const neverPassed = String.raw`(?:127|2[45]\d)\..*|::1`

/** `filtersOf` returns the filters that lead to an upstream. */
export function addCapture(into: Configuration, { self, names: subscribed }: SidecarPlan, filtersOf: (upstream: string) => Json[]): void {
  if (!self.transparent) return
  const chains = new Map<string, Json[]>()
  const to = (name: string, filters: () => Json[]) => {
    if (!chains.has(name)) chains.set(name, filters())
    return { action: { name, typed_config: { '@type': 'type.googleapis.com/google.protobuf.StringValue', value: name } } }
  }
  const toUpstream = (name: string) => to(name, () => filtersOf(name))
  // Envoy closes a connection that has no filters.
  const closed = to('?closed', () => [])
  const passed = () => {
    into.put('cluster', { name: passThrough, type: 'ORIGINAL_DST', lb_policy: 'CLUSTER_PROVIDED', connect_timeout: '30s' })
    return [tcpProxy(self, `upstream.${passThrough}`, passThrough)]
  }
  const outside = self.meshDestinationsOnly ? closed : to('?outside', passed)
  const virtual = Object.entries(subscribed.get(names.allCallable)?.byAddress ?? {})
  const predicate = {
    single_predicate: { input: input('DestinationIP'), value_match: { safe_regex: { google_re2: {}, regex: neverPassed } } },
  }
  const others = { matcher: { matcher_list: { matchers: [{ predicate, on_match: closed }] }, on_no_match: outside } }
  const { matcher } = byValue(
    'DestinationIP',
    virtual.map(([address, name]) => [address, toUpstream(name)]),
    others,
  )
  const members = {
    listener_filters: [readsOriginalDestination],
    filter_chain_matcher: matcher,
    filter_chains: [...chains].map(([name, filters]) => ({ name, filters })),
    traffic_direction: 'OUTBOUND',
    access_log: refusalLogs(self),
    // The host may have no ::1.
    freebind: true,
  }
  for (const address of [captureAddress(self.service), '127.0.0.1', '::1'])
    into.put('listener', listenerAt('outbound_listener', { address, port: self.transparent.outboundPort }, members))
}

function input(what: string): Json {
  return extension(what, `matching.common_inputs.network.v3.${what}Input`)
}

function byValue(what: string, cases: [value: string, onMatch: Json][], on_no_match: Json): Json {
  if (cases.length === 0) return on_no_match
  return { matcher: { matcher_tree: { input: input(what), exact_match_map: { map: Object.fromEntries(cases) } }, on_no_match } }
}
