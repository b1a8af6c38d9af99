/** The catalog's records for Kubernetes. The controllers that write them are in src/kubernetes. */

/** Keys in the metadata of a pod's instances. */
export const podMeta = { name: 'pod-name', namespace: 'k8s-namespace', uid: 'isthmus-pod-uid' } as const

/** The port at which a pod's proxy serves its probes and metrics. */
export const podStatusPort = 20_200

/**
 * The check on the catalog node of a pod. Only servers write it, and it is critical until they have seen the pod. Its notes hold the pod's
 * address.
 */
export const podCheck = { checkId: 'kubernetes-pod', name: 'Kubernetes Pod', status: 'critical', output: 'The pod is not ready' } as const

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
  /** A port leads to the mesh name `service`, unless it has a `ServiceRoute`. Sidecars get this list, so it must not change with the endpoints. */
  ports: ClusterPort[]
}

export interface ClusterPort {
  port: number
  service: string
  /** Set if the port does not stand for the mesh name. Format 5 listed the selected pods here; now the route has them, and the list is empty. */
  instances?: string[]
  /** The Service targets another port than that of the mesh name. */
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
  /**
   * Set if the sidecar reads the app's port from the server name (`podSni`). Sidecars of earlier releases serve only the port of their mesh
   * name.
   */
  routesByPort?: true | undefined
  /** The pod's mesh names. Outbound calls use only the first. */
  names: PodName[]
  /** Further ports of the app in the mesh. They are reached by TCP tunnels under the first name, by callers of the same partition. */
  ports: number[]
}

export const namePortAdvice =
  'give that port a mesh name and intentions of its own, by the pod annotations isthmus.mesh/connect-service and connect-service-port'

export interface PodName {
  service: string
  /** The app's port to which the name leads. Absent for a pod that only makes calls. */
  port?: number | undefined
  sidecarPort: number
  /** False if the Services for this name select other pods. Calls to the name then go to those pods. */
  isSelected: boolean
}

/** The sidecar through which one port of a pod is reached. */
export interface PodTarget extends Pick<PodName, 'service' | 'sidecarPort'>, Pick<PodRecord, 'routesByPort'> {
  /** Set if the port is one of the pod's further ports, rather than the port of a mesh name. */
  isFurther?: true
}

/** Returns the sidecar for one port of a pod, or undefined if the port is outside the mesh: closed, or open without mTLS. */
export function targetAt({ names, ports, routesByPort }: PodRecord, port: number): PodTarget | undefined {
  const named = names.find(each => each.port === port)
  if (!named && !ports.includes(port)) return undefined
  const { service, sidecarPort } = named ?? names[0]!
  return { service, sidecarPort, ...(routesByPort && { routesByPort }), ...(!named && { isFurther: true }) }
}

/** The endpoints that get the calls to one port of a Service. It is stored only while they differ from the instances of one mesh name. */
export interface ServiceRoute {
  endpoints: RouteEndpoint[]
  /** Mesh names whose instances are exactly their endpoints in this list, so that their routes and failover can apply. */
  whole: string[]
  /** Set if the Service chooses among its endpoints by rules that the mesh name does not have. */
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
 * The networks and ports that pods of the mesh have used. A sidecar looks up a destination at its first use if both its network and its
 * port are listed. A list of all addresses would change in every sidecar with every pod; these lists only grow, and soon stop changing.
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
 * The server name for one port of a pod's app. With the kind `pod`, the caller has chosen this pod, which serves the call even while it
 * terminates. With `port`, any pod of a group will do, so a terminating pod refuses the handshake.
 */
export function podSni(port: number, kind: 'pod' | 'port', serviceSni: string): string {
  return `${port}.${kind}.${serviceSni}`
}

/** Parses a `podSni`. Returns undefined for the server name of a service, a subset or an export. */
export function parsePodSni(sni: string): { port: number; isPinned: boolean } | undefined {
  const [, port, kind] = /^(\d{1,5})\.(pod|port)\.[^.]+\.default\./.exec(sni) ?? []
  return port === undefined ? undefined : { port: Number(port), isPinned: kind === 'pod' }
}

/** A sidecar in a pod with a mode connects from this address to an app that listens only on loopback. */
export const podSourceAddress = '127.0.0.6'
