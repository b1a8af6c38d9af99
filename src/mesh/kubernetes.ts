/** What the catalog holds for Kubernetes. The controllers that write it are in src/kubernetes. */

/** Keys in the metadata of a pod's instances. */
export const podMeta = { name: 'pod-name', namespace: 'k8s-namespace', uid: 'isthmus-pod-uid' } as const

/** A check of the pod's node. Only servers write it, and it is critical until they have seen the pod. Its notes are the pod's address. */
export const podCheck = { checkId: 'kubernetes-pod', name: 'Kubernetes Pod', status: 'critical', output: 'The pod is not ready' } as const

/** A Kubernetes Service, with the ports that lead into the mesh. One without such a port is stored for its names, which win over imported host patterns. */
export interface ClusterIp {
  namespace: string
  name: string
  uid: string
  addresses: string[]
  /** Its DNS names in all namespaces. */
  hosts: string[]
  /** `instances`: the addresses of the selected pods, if those are not all of the service. */
  ports: { port: number; service: string; instances?: string[] }[]
}
