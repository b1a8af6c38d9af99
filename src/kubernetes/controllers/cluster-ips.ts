/**
 * Watches the EndpointSlices of Services, and stores where each port of a ClusterIP leads. A port joins the mesh once it has a ready
 * endpoint with a sidecar. It stays in the mesh when its pods are gone, so that calls fail over or fail instead of being sent in plaintext.
 */
import { isSameRecord, putRecord } from '../../agent/state/catalog/commit.ts'
import { keys } from '../../agent/state/catalog/keys.ts'
import type { Op } from '../../agent/state/store/store.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { ClusterIp } from '../../mesh/catalog/kubernetes.ts'
import { keyOf, type Service } from '../api/objects.ts'
import type { MeshPod } from '../mesh-pod.ts'
import { isFollowed } from '../pod-records.ts'
import { routeOf } from '../service-routes.ts'
import { partitionOfNamespace } from '../settings.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

export function followServices(scope: Scope): void {
  const { pods, services, slices, namespaces, configMaps, endpoints } = scope.cluster
  const stored = () => scope.parts.tables.clusterIps().value.map(each => `${each.namespace}/${each.name}`)
  const inNamespace = (name: string) => [...services.items.keys()].filter(key => key.startsWith(`${name}/`))
  const selecting = (addresses: string[]) => addresses.flatMap(endpoints.slicesAt).map(each => each.service)
  // When a pod changes, reconcile the Services of all pods with the same mesh name. Whether a Service leads to exactly the instances of a
  // mesh service depends on all of those pods.
  const aroundPod = ({ namespace, names }: MeshPod) =>
    selecting(names.flatMap(each => endpoints.podsOf(`${namespace}/${each.service}`)).flatMap(each => each.addresses))
  new WorkQueue(scope, {
    name: 'Services',
    needs: [pods, services, slices, namespaces, configMaps],
    keys: () => [...services.items.keys(), ...stored()],
    reconcile: key => reconcile(scope, key),
  })
    .follow(services, (service, former) => inNamespace((service ?? former)!.metadata.namespace!).concat(keyOf((service ?? former)!)))
    .follow(namespaces, (namespace, former) => inNamespace((namespace ?? former)!.metadata.name))
    .follow(slices, (slice, former) => [slice, former].flatMap(each => each?.service ?? []))
    .follow(pods, (pod, former) =>
      isSameIdentity(pod, former) ? [] : [...selecting(former?.addresses ?? []), ...aroundPod((pod ?? former)!)],
    )
}

/**
 * Compares two versions of a pod by uid, addresses and labels. Readiness is ignored, because its changes also arrive through the
 * EndpointSlices.
 */
function isSameIdentity(pod: MeshPod | undefined, former: MeshPod | undefined): boolean {
  return isSameJson([pod?.uid, pod?.addresses, pod?.labels], [former?.uid, former?.addresses, former?.labels])
}

async function reconcile({ cluster, parts: { tables, catalog } }: Scope, key: string): Promise<void> {
  const [namespace, name] = key.split('/') as [string, string]
  const { settings } = cluster
  const isOwn = namespace !== settings.namespace && partitionOfNamespace(settings, namespace) === tables.partitionName
  const service = isOwn ? cluster.services.items.get(key) : undefined
  const stored = tables.clusterIp(namespace, name).value
  const former = stored?.uid === service?.metadata.uid ? stored?.ports : undefined
  const routed = (service ? portsOf(service) : []).flatMap(
    port =>
      routeOf(
        cluster,
        service!,
        port,
        former?.find(each => each.port === port.port),
      ) ?? [],
  )
  const ops: Op[] = []
  const store = (at: string, current: object | undefined, next: object | undefined) => {
    if (next ? !isSameRecord(current, next) : current) ops.push(next ? putRecord(at, next) : { op: 'delete', key: at })
  }
  const ports = routed.map(each => each.port)
  for (const port of new Set([...ports, ...(stored?.ports ?? [])].map(each => each.port))) {
    const next = routed.find(each => each.port.port === port)?.route
    store(keys.serviceRoute(namespace, name, port), tables.serviceRoute(namespace, name, port).value, next)
  }
  store(keys.clusterIp(namespace, name), stored, service && clusterIpOf(service, ports, settings.clusterDomain))
  if (ops.length > 0) await catalog.change({ ops })
}

function addressesOf({ spec }: Service): string[] {
  return (spec.clusterIPs ?? []).filter(each => each !== 'None')
}

/**
 * Returns the TCP ports of the Service's ClusterIP. Sidecars intercept neither `externalIPs` nor a load balancer's address, because any
 * namespace could put someone else's address there.
 */
function portsOf(service: Service): { name?: string; port: number }[] {
  const hasPorts = addressesOf(service).length > 0 && isFollowed(service)
  return hasPorts ? (service.spec.ports ?? []).filter(({ protocol = 'TCP' }) => protocol === 'TCP') : []
}

function clusterIpOf(service: Service, ports: ClusterIp['ports'], domain: string): ClusterIp {
  const { namespace = '', name, uid = '' } = service.metadata
  const hosts = ['', '.svc', `.svc.${domain}`].map(suffix => `${name}.${namespace}${suffix}`)
  return { namespace, name, uid, addresses: ports.length > 0 ? addressesOf(service) : [], hosts, ports }
}
