/** The fields that a server caches for each pod with a proxy. */
import { podFactsOf, type PodFacts } from './adoption/pod-facts.ts'
import { tcpPorts, type Labels, type Pod } from './api/objects.ts'
import { labels as ownLabels, nodeName, proxyContainer } from './conventions.ts'
import { namesOf, podConfigOf, type PodConfig } from './pod/pod-config.ts'
import { workloadOf } from './service-names.ts'

export interface MeshPod {
  namespace: string
  name: string
  uid: string
  labels: Labels
  service: string
  workload: string | undefined
  facts: PodFacts
  /** The reason why the pod got a qualified name (`NAME-in-ns-NAMESPACE`). */
  notice: string | undefined
  node: string
  /** All mesh names of the pod; the first repeats `service` and `node`. `port` is the app port that the injector chose. */
  names: { service: string; node: string; port: number | undefined; sidecarPort: number }[]
  address: string | undefined
  /** All IP addresses of the pod: `address` and, with dual stack, the address of the other IP version. */
  addresses: string[]
  /** The name of the Kubernetes node that runs the pod. */
  host: string | undefined
  createdAt: string
  /** The TCP ports that the app's containers declare. */
  declaredPorts: number[]
  config: Pick<PodConfig, 'mode' | 'isPortChosen' | 'openPorts' | 'routesByPort' | 'isAdopted'>
  state: 'ready' | 'not ready' | 'terminating'
  /** True if the pod passes its readiness probes, even while it terminates. */
  isServing: boolean
}

/** Returns undefined for a pod that is outside the mesh or has completed. */
export function meshPodOf(pod: Pod): MeshPod | undefined {
  const { namespace = '', name, uid = '', labels = {}, creationTimestamp = '', deletionTimestamp } = pod.metadata
  const { phase, podIP: address, podIPs, conditions = [] } = pod.status ?? {}
  const config = podConfigOf(pod)
  if (!config || labels[ownLabels.service] === undefined || phase === 'Succeeded' || phase === 'Failed') return undefined
  const { service, notice, mode, isPortChosen, openPorts, routesByPort, isAdopted } = config
  const apps = [...pod.spec.containers, ...(pod.spec.initContainers ?? [])].filter(each => each.name !== proxyContainer)
  const isReady = conditions.some(each => each.type === 'Ready' && each.status === 'True')
  const state = deletionTimestamp ? 'terminating' : isReady ? 'ready' : 'not ready'
  return {
    namespace,
    name,
    uid,
    labels,
    service,
    workload: config.cronJob ?? workloadOf(pod),
    facts: podFactsOf(pod),
    notice,
    node: nodeName(service, name, uid),
    names: namesOf(config).map(each => Object.assign(each, { node: nodeName(each.service, name, uid) })),
    address,
    addresses: podIPs?.map(each => each.ip) ?? (address ? [address] : []),
    host: pod.spec.nodeName,
    createdAt: creationTimestamp,
    declaredPorts: tcpPorts(apps),
    config: { mode, isPortChosen, openPorts, routesByPort, isAdopted },
    state,
    isServing: isReady,
  }
}
