/** What the catalog holds for Kubernetes. The controllers that write it are in src/kubernetes. */

/** Keys in the metadata of a pod's instances. */
export const podMeta = { name: 'pod-name', namespace: 'k8s-namespace', uid: 'isthmus-pod-uid' } as const

/** The port at which a pod's proxy serves its probes and metrics. */
export const podStatusPort = 20_200

/** A check of the pod's node. Only servers write it, and it is critical until they have seen the pod. Its notes are the pod's address. */
export const podCheck = { checkId: 'kubernetes-pod', name: 'Kubernetes Pod', status: 'critical', output: 'The pod is not ready' } as const

/** A Kubernetes Service of the type ExternalName. `domain` is that of the cluster. */
export interface ExternalName {
  namespace: string
  name: string
  domain: string
  target: string
}

/** The expiry that the `for` of a Share resource got for one caller. It outlives the resource, so that a re-created one does not renew the share. */
export interface SharePeriod {
  forMs: number
  expiresAt: string
}

/** A Kubernetes Service, with the ports that lead into the mesh. One without such a port is stored for its names, which win over imported host patterns. */
export interface ClusterIp {
  namespace: string
  name: string
  uid: string
  addresses: string[]
  /** Its DNS names in all namespaces. */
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

/** The steps of adoption. Pods of namespaces labelled `enabled` or `opt-in` have neither. */
export const podModes = ['observe', 'enforce'] as const
export type PodMode = (typeof podModes)[number]

export interface Observed {
  /** The namespace of each service in the mode `observe`, by `nameKey`. */
  namespaces: ReadonlyMap<string, string>
  gateways: string[]
}

/** A pod with a sidecar, stored under each of its addresses. Readiness is no part of it. */
export interface PodRecord {
  namespace: string
  name: string
  uid: string
  /** The name of the Kubernetes node that runs the pod. */
  host?: string | undefined
  zone?: string | undefined
  mode?: PodMode | undefined
  /** Without capture, the sidecar holds the app's ports on the pod's address, and the app listens on loopback. */
  isCaptured: boolean
  /** The sidecar takes the app's port from the server name (`podSni`). Those of earlier releases serve only the port of their name. */
  routesByPort?: true | undefined
  /** Only the first name makes calls. */
  names: PodName[]
  /** Further ports in the mesh: TCP tunnels under the first name, for callers of the same partition. */
  ports: number[]
}

export const namePortAdvice =
  'give that port a mesh name and intentions of its own, by the pod annotations isthmus.mesh/connect-service and connect-service-port'

export interface PodName {
  service: string
  /** The app's port to which the name leads. Absent for a pod that only makes calls. */
  port?: number | undefined
  sidecarPort: number
  /** False if the Services for this name select other pods. Calls to the name then go to those. */
  isSelected: boolean
}

/** The sidecar through which one port of a pod is reached. */
export interface PodTarget extends Pick<PodName, 'service' | 'sidecarPort'>, Pick<PodRecord, 'routesByPort'> {
  /** Not the port of the mesh name. */
  isFurther?: true
}

/** Undefined if the port is outside the mesh: closed, or open without mTLS. */
export function targetAt({ names, ports, routesByPort }: PodRecord, port: number): PodTarget | undefined {
  const named = names.find(each => each.port === port)
  if (!named && !ports.includes(port)) return undefined
  const { service, sidecarPort } = named ?? names[0]!
  return { service, sidecarPort, ...(routesByPort && { routesByPort }), ...(!named && { isFurther: true }) }
}

/** The endpoints that get the calls to one port of a Service. It is stored only while they differ from the instances of one mesh name. */
export interface ServiceRoute {
  endpoints: RouteEndpoint[]
  /** Mesh names whose instances are exactly their endpoints here, so that their routes and failover can apply. */
  whole: string[]
  /** The Service chooses among its endpoints in a way that the mesh name does not. */
  hasOwnRules?: true | undefined
  /** `sessionAffinity: ClientIP` */
  affinityMs?: number | undefined
  /** `internalTrafficPolicy: Local` */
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
 * The networks and ports that pods of the mesh have had. A sidecar asks about an address within both at its first use. A list of all addresses would change in
 * every sidecar with every pod; these lists only grow, and soon stop changing.
 */
export interface PodRanges {
  /** See `podNetworkOf`. */
  networks: string[]
  /** Contains `anyPort` once there are too many. */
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
 * The server name for one port of a pod's app. `pod`: the caller has chosen this pod, which serves it even while it terminates. `port`: any pod of a group will
 * do, so a terminating one refuses the handshake.
 */
export function podSni(port: number, kind: 'pod' | 'port', serviceSni: string): string {
  return `${port}.${kind}.${serviceSni}`
}

/** Undefined for the server name of a service, a subset or an export. */
export function parsePodSni(sni: string): { port: number; isPinned: boolean } | undefined {
  const [, port, kind] = /^(\d{1,5})\.(pod|port)\.[^.]+\.default\./.exec(sni) ?? []
  return port === undefined ? undefined : { port: Number(port), isPinned: kind === 'pod' }
}

/** A sidecar in a pod with a mode connects from this address to an app that listens only on loopback. */
export const podSourceAddress = '127.0.0.6'
