/**
 * Which routes admin partitions serve. A route that is not named here is about the whole cluster, and closed to the tokens of other partitions than the
 * default one: so a new route cannot give a team's operator a hold on the servers.
 */
import type { Route } from './route.ts'

/** By the beginning of the path after `/v1/`. The first match counts. */
const scopes: readonly (readonly [RegExp, Route['scope']])[] = [
  [/^(?:catalog\/datacenters|coordinate\/datacenters|internal\/ui\/metrics-proxy|internal\/isthmus\/sidecars)/, undefined],
  [/^(?:catalog|health)\/(?:service|connect)\//, 'exports'],
  [/^acl\/(?:token\/self|logout)$/, 'token'],
  [/^acl\/(?:login|enrol)$/, 'login'],
  [/^acl\/(?:token|polic|templated-polic|role|auth-method|binding-rule|report)/, 'partition'],
  [
    /^(?:catalog|health|kv|session|txn|query|config|exported-services|discovery-chain|peering|event|coordinate|connect\/intentions)/,
    'partition',
  ],
  [/^agent\/(?:members|force-leave|connect\/authorize|connect\/ca\/leaf)/, 'partition'],
  [/^isthmus\/audit$/, 'partition'],
  [/^operator\/join-token/, 'partition'],
  [/^internal\/(?:ui|isthmus|acl|service-virtual-ip)/, 'partition'],
  [/^isthmus\/(?:shares|guests|imports|why|whatif|traffic|suggestions|scrape-targets|tap|evict|offboard)/, 'partition'],
]

export function withScope(route: Route): Route {
  const path = route.path.slice('/v1/'.length)
  const scope = scopes.find(([start]) => start.test(path))?.[1]
  return scope === undefined ? route : { ...route, scope }
}
