/** What a server keeps of a pod with a proxy. */
import type { Labels, Pod } from './api/objects.ts'
import { labels as ownLabels, nodeName } from './conventions.ts'
import { podConfigOf } from './pod/pod-config.ts'
import { workloadOf } from './service-names.ts'

export interface MeshPod {
  namespace: string
  name: string
  uid: string
  labels: Labels
  service: string
  workload: string | undefined
  /** Why it has a qualified name. */
  notice: string | undefined
  node: string
  address: string | undefined
  /** The number and the names of the app's port; empty if it has none. */
  port: (number | string)[]
  state: 'ready' | 'not ready' | 'terminating'
}

/** Undefined for a pod outside the mesh, and for one that has completed. */
export function meshPodOf(pod: Pod): MeshPod | undefined {
  const { namespace = '', name, uid = '', labels = {}, deletionTimestamp } = pod.metadata
  const { phase, podIP: address, conditions = [] } = pod.status ?? {}
  const config = podConfigOf(pod)
  if (!config || labels[ownLabels.service] === undefined || phase === 'Succeeded' || phase === 'Failed') return undefined
  const { service, notice } = config
  const declared = [...pod.spec.containers, ...(pod.spec.initContainers ?? [])].flatMap(each => each.ports ?? [])
  const port = [config.port ?? [], declared.flatMap(each => (each.containerPort === config.port && each.name) || [])].flat()
  const isReady = conditions.some(each => each.type === 'Ready' && each.status === 'True')
  const state = deletionTimestamp ? 'terminating' : isReady ? 'ready' : 'not ready'
  return {
    namespace,
    name,
    uid,
    labels,
    service,
    workload: workloadOf(pod),
    notice,
    node: nodeName(service, name, uid),
    address,
    port,
    state,
  }
}
