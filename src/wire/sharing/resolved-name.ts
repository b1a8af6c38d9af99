/** The response of GET /v1/isthmus/resolve: the service behind a mesh name, an imported host name or a virtual address. */
import { names } from '../../mesh/snapshot/resource-names.ts'
import type { NamedPorts } from '../../mesh/snapshot/snapshot.ts'

export const resolvePath = '/v1/isthmus/resolve'

/** One port of a name that lists ports, and the service that it leads to. */
export interface ResolvedPort {
  Port: number
  Service: string
  Peer: string
}

export interface ResolvedName {
  /** Empty for an imported host with ports. */
  Service: string
  /** Empty for a service of this cluster. */
  Peer: string
  /** Set only for a service of another partition. */
  Partition?: string | undefined
  /** Empty while it is not known, as before a peer has shared the service. */
  Protocol: string
  /** The mesh name, such as `db.virtual.acme.consul`. */
  Name: string
  /** Empty if the service has none. */
  VirtualAddress: string
  /** The host names of `import --host`, each with its port if it has one. */
  Hosts: string[]
  /** Set if the name lists ports. It then refuses every other port. */
  Ports?: ResolvedPort[] | undefined
  /** Why a call to the name would find no service. Absent if the service is known. */
  Problem?: string | undefined
}

export function resolvedPorts({ ports }: NamedPorts): ResolvedPort[] {
  return ports.map(({ port, upstream }) => {
    const { service, peer } = names.parse(upstream)
    return { Port: port, Service: service, Peer: peer }
  })
}
