/**
 * Lists the routes that admin partitions serve. Any other route is cluster-wide, and refuses tokens of non-default partitions. A new route
 * therefore cannot accidentally give a partition's operator control of the servers.
 */
import type { Route } from './route.ts'

/** Scopes by the path prefix after `/v1/`. The first match applies. */
const scopes: readonly (readonly [RegExp, Route['scope']])[] = [
  [
    /^(?:catalog\/datacenters|coordinate\/datacenters|internal\/ui\/metrics-proxy|internal\/isthmus\/(?:sidecars|access-rules|apply$))/,
    undefined,
  ],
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
  [
    /^isthmus\/(?:shares|guests|imports|why|whatif|traffic|suggestions|scrape-targets|tap|evict|offboard|invitations|copies|status|probe)/,
    'partition',
  ],
]

export function withScope(route: Route): Route {
  const path = route.path.slice('/v1/'.length)
  const scope = scopes.find(([start]) => start.test(path))?.[1]
  return scope === undefined ? route : { ...route, scope }
}
