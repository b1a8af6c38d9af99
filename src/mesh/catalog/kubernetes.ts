/**
 * The catalog's records for Kubernetes. The controllers that write them are in src/kubernetes. A "mesh name" is a service name under which
 * a pod is registered in the mesh, as opposed to the name of a Kubernetes Service.
 */

/** Keys in the metadata of a pod's instances. */
export const podMeta = { name: 'pod-name', namespace: 'k8s-namespace', uid: 'isthmus-pod-uid' } as const

/** The port at which a pod's proxy serves its probes and metrics. */
export const podStatusPort = 20_200

/**
 * The health check on a pod's catalog node. Only servers write it, and it is critical until they have seen the pod. Its `Notes` field holds
 * the pod's address.
 */
export const podCheck = {
  checkId: 'kubernetes-pod',
  name: 'Kubernetes Pod',
  status: 'critical',
  output: 'The pod is not ready',
  cause: { kind: 'pod-not-ready' },
} as const

/** A Kubernetes Service of the type ExternalName. `domain` is the DNS domain of the Kubernetes cluster. */
export interface ExternalName {
  namespace: string
  name: string
  domain: string
  target: string
}

/**
 * The expiry that was computed for one caller from the `for` field of a Share resource. It outlives the resource, so that re-creating the
 * resource does not renew the share.
 */
export interface SharePeriod {
  forMs: number
  expiresAt: string
}

/**
 * A Kubernetes Service, with the ports that lead into the mesh. A Service without such a port is still stored, because its DNS names take
 * precedence over imported host patterns.
 */
export interface ClusterIp {
  namespace: string
  name: string
  uid: string
  addresses: string[]
  /** DNS names of the Service that are valid in all namespaces. */
  hosts: string[]
  /**
   * Calls to a port go to the mesh service in its `service` field, unless the port has a `ServiceRoute`. Sidecars get this list, so it must
   * not change when the endpoints do.
   */
  ports: ClusterPort[]
}

export interface ClusterPort {
  port: number
  service: string
  /**
   * Set if calls to this port are not equivalent to calls to the mesh service. The list is empty, because the `ServiceRoute` has the
   * selected pods. Only records of data format 5 list them here.
   */
  instances?: string[]
  /** Set if the Kubernetes Service targets a pod port other than the port of the mesh service. */
  isFurther?: true
}

/** The modes in which a namespace adopts the mesh, in order. Pods of namespaces labelled `enabled` or `opt-in` have no mode. */
export const podModes = ['observe', 'enforce'] as const
export type PodMode = (typeof podModes)[number]

export interface Observed {
  /** The namespace of each service in the mode `observe`, by `nameKey`. */
  namespaces: ReadonlyMap<string, string>
  gateways: string[]
}

/** A pod with a sidecar, stored under each of its addresses. The record does not include readiness. */
export interface PodRecord {
  namespace: string
  name: string
  uid: string
  /** The name of the Kubernetes node that runs the pod. */
  host?: string | undefined
  zone?: string | undefined
  mode?: PodMode | undefined
  /**
   * False if the pod's traffic is not captured. The sidecar then binds the app's ports on the pod's address, and the app listens on
   * loopback.
   */
  isCaptured: boolean
  /** Set if the sidecar reads the app's port from the server name (`podSni`). Every supported sidecar does. */
  routesByPort?: true | undefined
  /** The pod's mesh names. Outbound calls use only the first. */
  names: PodName[]
  /**
   * The app's other ports that are in the mesh but have no mesh name ("further ports"). Callers in the same partition reach them through
   * TCP tunnels, under the pod's first mesh name.
   */
  ports: number[]
}

export const namePortAdvice =
  'give that port a mesh name and intentions of its own, by the pod annotations isthmus.mesh/connect-service and connect-service-port'

export interface PodName {
  service: string
  /** The app's port to which the name leads. Absent for a pod that only makes calls. */
  port?: number | undefined
  sidecarPort: number
  /** False if the Kubernetes Services for this mesh name select other pods and not this one. Calls to the name then go to those pods. */
  isSelected: boolean
}

/** The sidecar through which one port of a pod is reached. */
export interface PodTarget extends Pick<PodName, 'service' | 'sidecarPort'> {
  /** Set if the port is one of the pod's further ports, rather than the port of a mesh name. */
  isFurther?: true
}

/** Returns the sidecar for one port of a pod, or undefined if the port is outside the mesh: closed, or open without mTLS. */
export function targetAt({ names, ports }: PodRecord, port: number): PodTarget | undefined {
  const named = names.find(each => each.port === port)
  if (!named && !ports.includes(port)) return undefined
  const { service, sidecarPort } = named ?? names[0]!
  return { service, sidecarPort, ...(!named && { isFurther: true }) }
}

/** The endpoints that get the calls to one port of a Service. It is stored only while they differ from the instances of one mesh name. */
export interface ServiceRoute {
  endpoints: RouteEndpoint[]
  /**
   * The mesh services whose instances are exactly their entries in `endpoints`. The routes and failover of these services can therefore
   * apply.
   */
  whole: string[]
  /** Set if the Kubernetes Service has its own rules for choosing an endpoint, such as session affinity, which the mesh service lacks. */
  hasOwnRules?: true | undefined
  /** Timeout of `sessionAffinity: ClientIP`, in milliseconds. */
  affinityMs?: number | undefined
  /** Set for `internalTrafficPolicy: Local`. */
  isNodeLocal?: true | undefined
}

export interface RouteEndpoint {
  address: string
  port: number
  /** Absent for an endpoint that is called without mTLS. */
  target?: PodTarget | undefined
  isTerminating?: true | undefined
  host?: string | undefined
  /** The hints of topology-aware routing. */
  forNodes?: string[] | undefined
  forZones?: string[] | undefined
}

/**
 * The networks and ports that pods of the mesh have used. If both the network and the port of a destination are listed, a sidecar looks the
 * destination up when it is first dialled. A list of all pod addresses would have to be updated in every sidecar for every new pod; these
 * lists only grow, and soon stop changing.
 */
export interface PodRanges {
  /** Networks in the form that `podNetworkOf` returns. */
  networks: string[]
  /** Ports of the pods. The list contains `anyPort` once there are too many. */
  ports: number[]
}

export const anyPort = 0

export function compilePodRanges(all: readonly PodRanges[]): (address: string, port: number) => boolean {
  const [networks, ports] = [new Set(all.flatMap(each => each.networks)), new Set(all.flatMap(each => each.ports))]
  return (address, port) => (ports.has(port) || ports.has(anyPort)) && networks.has(podNetworkOf(address))
}

/** The /24 or /64 of an address, as its leading digits. */
export function podNetworkOf(address: string): string {
  if (!address.includes(':')) return address.slice(0, address.lastIndexOf('.'))
  const [head = [], tail = []] = address.split('::').map(part => part.split(':').filter(Boolean))
  return [...head, ...Array<string>(8 - head.length - tail.length).fill('0'), ...tail].slice(0, 4).join(':')
}

/**
 * Returns the TLS server name for one port of a pod's app. The kind `pod` means that the caller has chosen this very pod, which then serves
 * the call even while it terminates. The kind `port` means that any pod of a group will do, so a terminating pod refuses the handshake.
 */
export function podSni(port: number, kind: 'pod' | 'port', serviceSni: string): string {
  return `${port}.${kind}.${serviceSni}`
}

/** Parses a `podSni`. Returns undefined for the server name of a service, a subset or an export. */
export function parsePodSni(sni: string): { port: number; isPinned: boolean } | undefined {
  const [, port, kind] = /^(\d{1,5})\.(pod|port)\.[^.]+\.default\./.exec(sni) ?? []
  return port === undefined ? undefined : { port: Number(port), isPinned: kind === 'pod' }
}

/**
 * The source address from which a sidecar connects to an app that listens only on loopback, in a pod whose mode is `observe` or `enforce`.
 */
export const podSourceAddress = '127.0.0.6'

/** Returns the warning for a share with the caller `host` of a peer that runs on Kubernetes. */
export function podCallersNote(peer: string): string {
  return `${peer} runs on Kubernetes, where pods call under their own names, so the share admits none of them. Ask which service calls, and write SERVICE@${peer} in place of ${peer}`
}
