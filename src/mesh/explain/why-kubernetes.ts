/** The question of `why` about the URL of a call from a pod, and the answer of the Kubernetes cluster (kubernetes/locate.ts). */
import type { WhyStep } from './why-report.ts'

export interface PodCall {
  /** The caller's namespace, to which short names are relative. */
  namespace: string
  /** False if the app calls through the sidecar's HTTP proxy. */
  isCaptured: boolean
  host: string
  /** Undefined for a scheme other than http and https, without a port. The Service's first port applies then. */
  port: number | undefined
}

export interface Located {
  /** Without `mesh`, it is the whole explanation. */
  step: WhyStep
  mesh?: MeshPort
  /** The host that an ExternalName Service stands for. */
  alias?: string
}

export interface MeshPort {
  /** The name to which the caller's sidecar subscribes for this address. */
  key: string
  service: string
  partition: string
  isFurther: boolean | undefined
}

/** For a caller that is not the mesh name of any pod. */
export function noPod(service: string): Located {
  const text = `no pod has the mesh name ${service}, and only pods reach Kubernetes Services through the mesh`
  return {
    step: {
      step: 'source',
      state: 'failed',
      code: 'unknown-source',
      text,
      next: 'list the names: kubectl get pods -A -L isthmus.mesh/service',
    },
  }
}
