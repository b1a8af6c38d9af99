/** Indexes the cached pods and EndpointSlices, so that the cost of a change depends only on the Services and pods that it affects. */
import type { Mirror } from './api/informer.ts'
import type { EndpointSlice } from './api/objects.ts'
import type { MeshPod } from './mesh-pod.ts'

/** The fields of an EndpointSlice that a server caches. */
export interface Slice {
  /** The slice's Service, as `NAMESPACE/NAME`. */
  service: string
  family: string
  /** The TCP target ports of the endpoints, keyed by the name of the Service's port. */
  ports: Map<string, number>
  endpoints: NonNullable<EndpointSlice['endpoints']>
}

export function sliceOf({ metadata, addressType, ports, endpoints }: EndpointSlice): Slice | undefined {
  const name = metadata.labels?.['kubernetes.io/service-name']
  if (!name || addressType === 'FQDN') return undefined
  const tcp = (ports ?? []).flatMap(each =>
    each.port && (each.protocol ?? 'TCP') === 'TCP' ? [[each.name ?? '', each.port] as const] : [],
  )
  return { service: `${metadata.namespace}/${name}`, family: addressType, ports: new Map(tcp), endpoints: endpoints ?? [] }
}

/** Kubernetes uses only the first address of an endpoint. */
export function addressesOf(slice: Slice | undefined): string[] {
  return slice?.endpoints.flatMap(each => each.addresses[0] ?? []) ?? []
}

export class EndpointIndex {
  readonly slicesOf: (service: string) => Slice[]
  readonly slicesAt: (address: string) => Slice[]
  /** Returns the pods of a mesh service, given as `NAMESPACE/MESH_NAME`. */
  readonly podsOf: (name: string) => MeshPod[]
  readonly #podsAt: (address: string) => MeshPod[]
  readonly #zones = new Map<string, string>()

  /** Create the index before any other listener subscribes to these informers, so that those listeners see an updated index. */
  constructor(pods: Mirror<MeshPod>, slices: Mirror<Slice>) {
    this.slicesOf = indexBy(slices, each => [each.service])
    this.slicesAt = indexBy(slices, addressesOf)
    this.podsOf = indexBy(pods, pod => pod.names.map(each => `${pod.namespace}/${each.service}`))
    this.#podsAt = indexBy(pods, pod => pod.addresses)
    slices.onChange(slice => {
      for (const { nodeName, zone } of slice?.endpoints ?? []) if (nodeName && zone) this.#zones.set(nodeName, zone)
    })
  }

  /** Returns the newest pod with the address, because a terminating pod may still list an address that has been reused. */
  podAt(address: string): MeshPod | undefined {
    return this.#podsAt(address)
      .sort((a, b) => a.createdAt.localeCompare(b.createdAt))
      .at(-1)
  }

  /** Returns a node's zone, once any endpoint has run on that node. Using EndpointSlices avoids the RBAC permission to read nodes. */
  zoneOf(host = ''): string | undefined {
    return this.#zones.get(host)
  }
}

function indexBy<T>(mirror: Mirror<T>, keysOf: (item: T) => string[]): (key: string) => T[] {
  const index = new Map<string, Set<T>>()
  mirror.onChange((current, former) => {
    for (const key of former ? keysOf(former) : []) if (index.get(key)?.delete(former!) && index.get(key)!.size === 0) index.delete(key)
    for (const key of current ? keysOf(current) : []) index.set(key, (index.get(key) ?? new Set<T>()).add(current!))
  })
  return key => [...(index.get(key) ?? [])]
}
