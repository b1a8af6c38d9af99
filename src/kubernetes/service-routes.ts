/** Derives the `ServiceRoute` of one port of a Service, which lists where calls to that port go, from the Service's EndpointSlices. */
import { maxEndpoints } from '../agent/state/catalog/endpoints.ts'
import { targetAt, type ClusterPort, type RouteEndpoint, type ServiceRoute } from '../mesh/catalog/kubernetes.ts'
import { selects } from './adoption/pod-facts.ts'
import { keyOf, type Service } from './api/objects.ts'
import type { Cluster } from './cluster.ts'
import { podRecordOf, serviceOfName } from './pod-records.ts'
import { plainName } from './service-names.ts'

/** The Kubernetes default for the timeout in `sessionAffinityConfig`. */
const affinitySeconds = 10_800

interface Candidate {
  endpoint: RouteEndpoint
  isReady: boolean
  isServing: boolean
  /** True if the endpoint's pod refuses plaintext at this port. The endpoint is then usable only through the mesh, which needs a `target`. */
  isProtected: boolean
  /** The mesh names of the endpoint's pod, even if this port is not in the mesh. */
  names: string[]
}

/** Returns undefined for a port outside the mesh. `route` is absent if the port leads to exactly the instances of its mesh service. */
export function routeOf(
  cluster: Cluster,
  service: Service,
  { name = '', port }: { name?: string; port: number },
  former: ClusterPort | undefined,
): { port: ClusterPort; route?: ServiceRoute } | undefined {
  const candidates = candidatesOf(cluster, service, name)
  const ready = candidates.filter(each => each.isReady)
  const meshed = ready.flatMap(each => each.endpoint.target ?? [])
  // If the namespace's inject label is `enabled` or `opt-in`, a Service in the mesh never falls back to plaintext.
  const isMeshOnly = ['enabled', 'opt-in'].includes(cluster.injectLabel(service.metadata.namespace!) ?? '')
  const hasLeft = !isMeshOnly && ready.length > 0 && !candidates.some(each => each.endpoint.target)
  const main =
    meshed.find(each => plainName(each.service) === service.metadata.name) ??
    meshed.find(each => each.service === former?.service) ??
    meshed.toSorted((a, b) => a.service.localeCompare(b.service))[0] ??
    former
  if (!main || hasLeft) return undefined

  // Like kube-proxy, use terminating pods only if no other is ready.
  const used = ready.length > 0 ? ready : candidates.filter(each => each.isServing && each.endpoint.isTerminating)
  const usable = used.filter(each => each.endpoint.target ?? !(isMeshOnly || each.isProtected))
  const endpoints = usable.slice(0, maxEndpoints).map(each => each.endpoint)
  const isAtNamePort = (meshName: string) =>
    !(meshName === main.service && main.isFurther) &&
    ready.every(({ names, endpoint: { target } }) => !names.includes(meshName) || (target?.service === meshName && !target.isFurther))
  const present = new Set(endpoints.length === 0 ? [main.service] : endpoints.flatMap(each => each.target?.service ?? []))
  const whole = [...present].filter(each => isAtNamePort(each) && selectsWholeName(cluster, service, each)).sort()
  const rules = rulesOf(service, endpoints)
  const isName = !rules.hasOwnRules && whole.includes(main.service) && endpoints.every(each => each.target?.service === main.service)
  const standsForName = whole.includes(main.service) || !present.has(main.service)
  return {
    port: { port, service: main.service, ...(!standsForName && { instances: [] }), ...(main.isFurther && { isFurther: true }) },
    ...(!isName && { route: { endpoints, whole, ...rules } }),
  }
}

function candidatesOf(cluster: Cluster, service: Service, portName: string): Candidate[] {
  // An endpoint may be in two slices for a moment.
  const found = new Map<string, Candidate>()
  for (const { family, ports, endpoints } of cluster.endpoints.slicesOf(keyOf(service))) {
    const port = ports.get(portName)
    if (port === undefined || family !== (service.spec.ipFamilies?.[0] ?? family)) continue
    for (const { addresses, conditions = {}, nodeName: host, hints } of endpoints) {
      const address = addresses[0]!
      const pod = cluster.endpoints.podAt(address)
      const record = pod && cluster.isSamePartition(pod.namespace, service.metadata.namespace!) ? podRecordOf(cluster, pod) : undefined
      const [forNodes, forZones] = [hints?.forNodes, hints?.forZones].map(list => list?.map(each => each.name))
      const { ready: isReady = true, serving: isServing = isReady, terminating } = conditions
      const isTerminating = (terminating && !isReady) || undefined
      const endpoint = { address, port, target: record && targetAt(record, port), isTerminating, host, forNodes, forZones }
      const isProtected = record !== undefined && record.mode !== 'observe' && !pod!.facts.openPorts.includes(port)
      found.set(`${address} ${port}`, { endpoint, isReady, isServing, isProtected, names: record?.names.map(each => each.service) ?? [] })
    }
  }
  return [...found].sort(([a], [b]) => a.localeCompare(b)).map(([, each]) => each)
}

/**
 * True if the Service selects exactly the pods that serve the mesh name. This compares selectors and not EndpointSlices. The slices of two
 * Services never change at the same instant, so they would differ briefly after each change.
 */
function selectsWholeName(cluster: Cluster, service: Service, meshName: string): boolean {
  const { namespace = '' } = service.metadata
  const pods = cluster.endpoints.podsOf(`${namespace}/${meshName}`)
  const own = pods[0] && serviceOfName(cluster, pods[0], meshName)
  const isOwn = own === service || (!own && plainName(meshName) === service.metadata.name)
  if (isOwn && !cluster.names.belongsToAnother(meshName, namespace)) return true
  if (!service.spec.selector || (own && !own.spec.selector)) return false
  const hasPort = (pod: (typeof pods)[number]) => pod.names.some(each => each.service === meshName && each.port !== undefined)
  return pods.every(pod => selects(service, pod.labels) === (own ? selects(own, pod.labels) : hasPort(pod)))
}

function rulesOf({ spec }: Service, endpoints: readonly RouteEndpoint[]): Pick<ServiceRoute, 'hasOwnRules' | 'affinityMs' | 'isNodeLocal'> {
  const seconds = spec.sessionAffinityConfig?.clientIP?.timeoutSeconds ?? affinitySeconds
  const affinityMs = spec.sessionAffinity === 'ClientIP' ? seconds * 1000 : undefined
  const isNodeLocal = spec.internalTrafficPolicy === 'Local' || undefined
  const isSpecial = (each: RouteEndpoint) => each.isTerminating ?? each.forNodes ?? each.forZones
  const hasRule = affinityMs ?? isNodeLocal ?? (spec.publishNotReadyAddresses || endpoints.some(isSpecial))
  return hasRule && endpoints.length > 0 ? { hasOwnRules: true, affinityMs, isNodeLocal } : {}
}
