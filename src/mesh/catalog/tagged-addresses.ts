/** Selects among the tagged addresses of a node or service: by address family, and for instances of a peer by `translate_wan_addrs`. */
import type { ServiceAddress } from './service.ts'

export interface AddressChoice {
  /** Undefined accepts both families and prefers IPv6, as Consul does. */
  family?: 4 | 6 | undefined
  wan: boolean
}

interface TaggedNode {
  address: string
  taggedAddresses?: Record<string, string> | null | undefined
}

interface TaggedService {
  address: string
  port?: number | undefined
  taggedAddresses?: Record<string, ServiceAddress> | undefined
}

/** The only address tags that affect the selection. */
export const selectedTags = ['lan_ipv4', 'lan_ipv6', 'wan', 'wan_ipv4', 'wan_ipv6'] as const

/** If the node has no tagged address of the family, the result may be a host name or an address of the other family. */
export function selectNodeAddress({ address, taggedAddresses: tagged }: TaggedNode, choice: AddressChoice): string {
  return tagged ? select(address, tag => tagged[tag], choice) : address
}

/** Returns an empty string if the service uses the address of its node. */
export function selectServiceAddress({ address, taggedAddresses: tagged }: TaggedService, choice: AddressChoice): string {
  return tagged ? select(address, tag => tagged[tag]?.address, choice) : address
}

export function selectServicePort({ port, taggedAddresses }: TaggedService, { wan }: AddressChoice): number | undefined {
  return (wan && taggedAddresses?.['wan']?.port) || port
}

function select(own: string, tagged: (tag: (typeof selectedTags)[number]) => string | undefined, { family, wan }: AddressChoice): string {
  const ofFamily = (each: 4 | 6) => (wan && tagged(`wan_ipv${each}`)) || tagged(`lan_ipv${each}`)
  const address = (family ? ofFamily(family) : ofFamily(6) || ofFamily(4)) || own
  // Agents copy a service's own address into `wan_ipv4` or `wan_ipv6`. That default must not hide an explicit `wan`.
  return (wan && address === own && tagged('wan')) || address
}
