/** The types of the query in which `why` asks kubernetes/locate.ts where a pod's call to a URL leads, and of the answer. */
import type { WhyStep } from './why-report.ts'

export interface PodCall {
  /** The caller's namespace, to which short names are relative. */
  namespace: string
  /** False if the app calls through the sidecar's HTTP proxy. */
  isCaptured: boolean
  host: string
  /** Undefined if the URL has no port and its scheme is neither http nor https. The Service's first port then applies. */
  port: number | undefined
}

export interface Located {
  /** The step that describes the lookup. If `mesh` is absent, it is the whole explanation. */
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

/** Returns the failed step for a caller that is not the mesh name of any pod. */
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
