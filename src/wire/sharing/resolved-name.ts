/** The response of GET /v1/isthmus/resolve: the service behind a mesh name, an imported host name or a virtual address. */

export const resolvePath = '/v1/isthmus/resolve'

export interface ResolvedName {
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
  /** The host names of `import --host`. */
  Hosts: string[]
  /** Why a call to the name would find no service. Absent if the service is known. */
  Problem?: string | undefined
}
