/** Indexes the mirrors of pods and EndpointSlices, so that a change costs only as much as the Services and pods that it touches. */
import type { Mirror } from './api/informer.ts'
import type { EndpointSlice } from './api/objects.ts'
import type { MeshPod } from './mesh-pod.ts'

/** The part of an EndpointSlice that a server keeps. */
export interface Slice {
  /** `NAMESPACE/NAME` of its Service. */
  service: string
  family: string
  /** The TCP ports of its endpoints, by the name of the Service's port. */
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
  /** By `NAMESPACE/MESH_NAME`. */
  readonly podsOf: (name: string) => MeshPod[]
  readonly #podsAt: (address: string) => MeshPod[]
  readonly #zones = new Map<string, string>()

  /** Create it before any other listener of these mirrors. */
  constructor(pods: Mirror<MeshPod>, slices: Mirror<Slice>) {
    this.slicesOf = indexBy(slices, each => [each.service])
    this.slicesAt = indexBy(slices, addressesOf)
    this.podsOf = indexBy(pods, pod => pod.names.map(each => `${pod.namespace}/${each.service}`))
    this.#podsAt = indexBy(pods, pod => pod.addresses)
    slices.onChange(slice => {
      for (const { nodeName, zone } of slice?.endpoints ?? []) if (nodeName && zone) this.#zones.set(nodeName, zone)
    })
  }

  /** A terminating pod may still show an address that a newer one has got. */
  podAt(address: string): MeshPod | undefined {
    return this.#podsAt(address)
      .sort((a, b) => a.createdAt.localeCompare(b.createdAt))
      .at(-1)
  }

  /** Known once any endpoint has been on that node, which saves the right to read nodes. */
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
