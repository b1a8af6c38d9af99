/**
 * Derives the stored `PodRecord` of a pod from its namespace's inject label and from the Services that select it. Services of other
 * namespaces are ignored.
 */
import type { PodMode, PodRecord } from '../mesh/catalog/kubernetes.ts'
import { keyOf, type Service } from './api/objects.ts'
import type { Cluster } from './cluster.ts'
import { Annotations } from './inject/annotations.ts'
import type { MeshPod } from './mesh-pod.ts'
import { plainName } from './service-names.ts'

/** Returns undefined for a mesh gateway, and for a pod whose mesh name was reassigned to another namespace. */
export function podRecordOf(cluster: Cluster, pod: MeshPod): PodRecord | undefined {
  const { namespace, name, uid, host, config } = pod
  if (config.mode === 'gateway' || hasLostName(cluster, pod)) return undefined
  const mode = modeOf(cluster, pod)
  const targeted = targetedPorts(cluster, pod)
  const all = [...targeted].sort(([a], [b]) => a.localeCompare(b)).flatMap(([, ports]) => ports)
  const names = pod.names.map(({ service, port, sidecarPort }) => {
    const own = serviceOfName(cluster, pod, service)
    const ofOwn = own && targeted.get(keyOf(own))
    const followsServices = mode !== undefined && !config.isPortChosen
    const chosen = followsServices ? (ofOwn?.[0] ?? all.find(each => each === port) ?? all[0] ?? port) : port
    return { service, port: chosen, sidecarPort, isSelected: own ? ofOwn !== undefined : !isPassedOver(cluster, pod, service, targeted) }
  })
  const isFurther = (port: number) => !config.openPorts.includes(port) && !names.some(each => each.port === port)
  return {
    namespace,
    name,
    uid,
    host,
    zone: cluster.endpoints.zoneOf(host),
    mode,
    isCaptured: config.mode === 'transparent',
    routesByPort: config.routesByPort || undefined,
    names,
    ports: mode ? [...new Set(all)].filter(isFurther).sort((a, b) => a - b) : [],
  }
}

export function hasLostName({ names }: Cluster, { names: own, namespace }: MeshPod): boolean {
  return own.some(each => names.belongsToAnother(each.service, namespace))
}

/**
 * Returns the Service whose selector decides which pods get the calls to a mesh name: the Service of that name, or else the Service of the
 * pod's first mesh name.
 */
export function serviceOfName({ services }: Cluster, { namespace, service: first }: MeshPod, name: string): Service | undefined {
  return [name, first].map(each => services.items.get(`${namespace}/${plainName(each)}`)).find(each => each && isFollowed(each))
}

/** True if Services select other pods of this mesh name but none selects this pod, as with a preview deployment. */
function isPassedOver(cluster: Cluster, pod: MeshPod, name: string, targeted: ReadonlyMap<string, unknown>): boolean {
  return targeted.size === 0 && cluster.endpoints.podsOf(`${pod.namespace}/${name}`).some(each => targetedPorts(cluster, each).size > 0)
}

export function isFollowed({ metadata, spec }: Service): boolean {
  return spec.type !== 'ExternalName' && new Annotations(metadata.labels).text('service-ignore') !== 'true'
}

/**
 * Returns the pod's mode, `observe` or `enforce`, or undefined if neither applies. With the setting `allowObserve`, meshed pods in a
 * namespace that has left the mesh get `observe`. They then accept plaintext from their replacements, which have no sidecar.
 */
function modeOf(cluster: Cluster, { namespace, config }: MeshPod): PodMode | undefined {
  const label = cluster.injectLabel(namespace)
  if (!config.routesByPort || label === 'enabled' || label === 'opt-in') return undefined
  if (cluster.settings.allowObserve && [undefined, 'disabled', 'observe'].includes(label)) return 'observe'
  return label === 'enforce' || config.isAdopted ? 'enforce' : undefined
}

/**
 * Returns the pod's target ports for each Service that selects it, in the order of the Service's ports. A headless Service resolves to the
 * pod's address, so it also targets all ports that the pod declares.
 */
function targetedPorts({ endpoints, services }: Cluster, pod: MeshPod): Map<string, number[]> {
  const targeted = new Map<string, number[]>()
  for (const slice of pod.addresses.flatMap(endpoints.slicesAt)) {
    const service = services.items.get(slice.service)
    if (service?.metadata.namespace !== pod.namespace || !isFollowed(service)) continue
    const ports = (service.spec.ports ?? []).flatMap(({ name = '' }) => slice.ports.get(name) ?? [])
    const declared = service.spec.clusterIPs?.[0] === 'None' ? pod.declaredPorts : []
    targeted.set(slice.service, [...(targeted.get(slice.service) ?? []), ...ports, ...declared])
  }
  return targeted
}
