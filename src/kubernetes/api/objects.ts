/** The fields of Kubernetes objects that isthmus reads. The API server has validated them. */

export type Labels = Record<string, string>

export interface KubeObject {
  metadata: {
    name: string
    namespace?: string
    uid?: string
    resourceVersion?: string
    generation?: number
    creationTimestamp?: string
    deletionTimestamp?: string
    labels?: Labels
    annotations?: Labels
    managedFields?: unknown
  }
}

export interface Condition {
  type: string
  status: string
  reason?: string
  message?: string
  observedGeneration?: number
  lastTransitionTime?: string
}

/** A probe or a lifecycle hook. */
export interface Handler {
  httpGet?: { port: number | string; path?: string; host?: string; scheme?: string; httpHeaders?: { name: string; value: string }[] }
  tcpSocket?: { port: number | string; host?: string }
  grpc?: { port: number; service?: string | null }
  exec?: { command?: string[] }
  sleep?: { seconds?: number }
  [field: string]: unknown
}

export interface Container {
  name: string
  env?: { name: string; value?: string; valueFrom?: unknown }[]
  envFrom?: object[]
  ports?: { name?: string; containerPort: number; protocol?: string }[]
  securityContext?: { runAsUser?: number; [field: string]: unknown }
  startupProbe?: Handler
  readinessProbe?: Handler
  livenessProbe?: Handler
  lifecycle?: { postStart?: Handler; preStop?: Handler }
  [field: string]: unknown
}

export interface PodTemplate {
  metadata?: {
    name?: string
    generateName?: string
    ownerReferences?: { kind: string; name: string; controller?: boolean }[]
    labels?: Labels
    annotations?: Labels
  }
  spec: {
    containers: Container[]
    initContainers?: Container[]
    volumes?: object[]
    serviceAccountName?: string
    /** The deprecated alias of `serviceAccountName`. */
    serviceAccount?: string
    terminationGracePeriodSeconds?: number
    nodeName?: string
    hostNetwork?: boolean
    dnsPolicy?: string
    hostAliases?: { ip: string; hostnames?: string[] }[]
    os?: { name: string }
    nodeSelector?: Labels
    /** The budget that all containers of the pod share. */
    resources?: { requests?: Labels; limits?: Labels }
    securityContext?: { runAsUser?: number }
  }
}

export interface Pod extends KubeObject, Pick<PodTemplate, 'spec'> {
  status?: { phase?: string; podIP?: string; podIPs?: { ip: string }[]; conditions?: Condition[] }
}

export interface Service extends KubeObject {
  spec: {
    type?: string
    selector?: Labels
    clusterIPs?: string[]
    externalName?: string
    ipFamilies?: string[]
    ports?: { name?: string; port: number; targetPort?: number | string; protocol?: string }[]
    sessionAffinity?: string
    sessionAffinityConfig?: { clientIP?: { timeoutSeconds?: number } }
    internalTrafficPolicy?: string
    publishNotReadyAddresses?: boolean
  }
  status?: { loadBalancer?: { ingress?: { ip?: string; hostname?: string }[] } }
}

export interface EndpointSlice extends KubeObject {
  addressType: string
  ports?: { name?: string; port?: number; protocol?: string }[] | null
  endpoints?:
    | {
        addresses: string[]
        /** An absent `ready` means true. */
        conditions?: { ready?: boolean; serving?: boolean; terminating?: boolean }
        hostname?: string
        targetRef?: { kind?: string; name?: string }
        nodeName?: string
        zone?: string
        hints?: { forNodes?: { name: string }[]; forZones?: { name: string }[] }
      }[]
    | null
}

/** A LimitRange or a ResourceQuota. */
export interface ResourceRule extends KubeObject {
  spec: { limits?: { type: string; min?: Labels; max?: Labels; default?: Labels; maxLimitRequestRatio?: Labels }[]; hard?: Labels }
}

/** A ConfigMap or a Secret. The values of a Secret are base64. */
export interface ConfigMap extends KubeObject {
  data?: Record<string, string>
}

export interface CustomResource extends KubeObject {
  kind?: string
  spec?: Record<string, unknown>
  status?: { conditions?: Condition[] }
}

export function keyOf({ metadata: { namespace, name } }: KubeObject): string {
  return namespace ? `${namespace}/${name}` : name
}

export function corePath(namespace: string, plural: string, name?: string): string {
  return `/api/v1/namespaces/${[namespace, plural, name ?? []].flat().map(encodeURIComponent).join('/')}`
}

export function tcpPorts(containers: readonly Container[]): number[] {
  return containers.flatMap(each => each.ports ?? []).flatMap(each => ((each.protocol ?? 'TCP') === 'TCP' ? each.containerPort : []))
}
