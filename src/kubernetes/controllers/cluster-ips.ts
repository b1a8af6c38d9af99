/**
 * Maps the ports of Kubernetes Services to mesh services, by the pods that they select. A port joins the mesh with its first ready pod, and stays there
 * without pods, so that calls fail over or fail instead of leaving in plaintext.
 */
import { isSameRecord, putRecord } from '../../agent/catalog/commit.ts'
import { keys } from '../../agent/catalog/keys.ts'
import { isSameJson } from '../../lib/same-json.ts'
import type { ClusterIp } from '../../mesh/kubernetes.ts'
import type { Service } from '../api/objects.ts'
import { Annotations } from '../inject/annotations.ts'
import type { MeshPod } from '../mesh-pod.ts'
import { partitionOfNamespace } from '../settings.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

export function followServices(scope: Scope): void {
  const { pods, services, namespaces } = scope.cluster
  const seenReady = new Set<string>()
  const queue = new WorkQueue(scope, {
    name: 'Services',
    needs: [pods, services, namespaces],
    keys: () => [...namespaces.items.keys(), ...scope.parts.tables.clusterIps().value.map(each => each.namespace)],
    reconcile: namespace => reconcile(scope, namespace),
  })
  queue.follow(services, (service, former) => (service ?? former)!.metadata.namespace)
  queue.follow(pods, (pod, former) => {
    if (former && former.uid !== pod?.uid) seenReady.delete(former.uid)
    const isFirstReady = pod?.state === 'ready' && !seenReady.has(pod.uid)
    if (isFirstReady) seenReady.add(pod.uid)
    const isSame = isSameJson({ ...pod, state: '' }, { ...former, state: '' })
    return isSame && !isFirstReady ? undefined : (pod ?? former)!.namespace
  })
}

async function reconcile({ cluster, parts: { tables, catalog } }: Scope, namespace: string): Promise<void> {
  const { settings, names } = cluster
  const stored = new Map(tables.clusterIps().value.flatMap(each => (each.namespace === namespace ? [[each.name, each]] : [])))
  const isOwn = namespace !== settings.namespace && partitionOfNamespace(settings, namespace) === tables.partitionName
  const pods = [...cluster.pods.items.values()].filter(
    each => each.namespace === namespace && !names.belongsToAnother(each.service, namespace),
  )
  const services = isOwn ? [...cluster.services.items.values()].filter(each => each.metadata.namespace === namespace) : []
  for (const service of services) {
    const { name } = service.metadata
    const former = stored.get(name)
    const next = clusterIpOf(service, pods, former, settings.clusterDomain)
    stored.delete(name)
    if (!isSameRecord(former, next)) await catalog.change({ ops: [putRecord(keys.clusterIp(namespace, name), next)] })
  }
  for (const name of stored.keys()) await catalog.change({ ops: [{ op: 'delete', key: keys.clusterIp(namespace, name) }] })
}

/** `pods`: those of the Service's namespace. */
export function clusterIpOf(
  { metadata, spec }: Service,
  pods: readonly MeshPod[],
  former: ClusterIp | undefined,
  domain: string,
): ClusterIp {
  const { namespace = '', name, uid = '' } = metadata
  const addresses = (spec.clusterIPs ?? []).filter(each => each !== 'None')
  const selector = Object.entries(spec.selector ?? {})
  const hosts = ['', '.svc', `.svc.${domain}`].map(suffix => `${name}.${namespace}${suffix}`)
  const outside = { namespace, name, uid, addresses: [], hosts, ports: [] }
  if (addresses.length === 0 || selector.length === 0 || new Annotations(metadata.labels).text('service-ignore') === 'true') return outside
  const selected = pods.filter(pod => selector.every(([key, value]) => pod.labels[key] === value))
  const ports = (spec.ports ?? []).flatMap(({ port, targetPort = port, protocol = 'TCP' }) => {
    const serving = selected.filter(pod => pod.port.includes(targetPort))
    const service = chooseService(name, serving, former?.uid === uid ? former.ports.find(each => each.port === port)?.service : undefined)
    if (protocol !== 'TCP' || service === undefined) return []
    const chosen = serving.filter(pod => pod.service === service)
    const isWhole = chosen.length === pods.filter(pod => pod.service === service && pod.port.length > 0).length
    return { port, service, ...(!isWhole && { instances: chosen.flatMap(pod => pod.address ?? []).sort() }) }
  })
  return ports.length === 0 ? outside : { ...outside, addresses, ports }
}

/** Of several, the one with the Service's name is preferred, and then the former one. */
function chooseService(name: string, pods: readonly MeshPod[], former: string | undefined): string | undefined {
  const candidates = pods.filter(pod => pod.state === 'ready' || pod.service === former).map(pod => pod.service)
  return [name, former].find(each => candidates.includes(each ?? '')) ?? candidates.sort()[0] ?? former
}
