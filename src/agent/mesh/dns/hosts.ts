/** The address or name to dial for an instance, and the pool of addresses that A and AAAA replies pick from. */
import { isIP, isIPv4 } from 'node:net'
import { rrTypes, type DnsRecord } from '../../../wire/dns/records.ts'
import { addressBytes } from '../../../lib/net/address-bytes.ts'
import { selectNodeAddress, selectServiceAddress, type AddressChoice } from '../../../mesh/catalog/tagged-addresses.ts'
import type { NamedInstance } from '../../../wire/dns/remote-names.ts'

/** Addresses that a reply picks from. `all` holds their bytes, `width` each; `instances` has the index of each instance's address in `all`. */
export interface AddressPool {
  width: 4 | 16
  all: Buffer
  instances: number[]
}

/** Services with more instances have no pool: their replies are built from the catalog each time. */
const maxPooledInstances = 1024

/** The addresses that an A or AAAA reply picks from; undefined for other types, for large services, and without any address. */
export function addressPoolOf(
  instances: readonly NamedInstance[],
  { type, name }: { type: number; name: string },
  choice: AddressChoice,
): AddressPool | undefined {
  if ((type !== rrTypes.a && type !== rrTypes.aaaa) || instances.length > maxPooledInstances) return undefined
  const family = type === rrTypes.a ? 4 : 6
  const addresses = new Map<string, number>()
  const owners: number[] = []
  for (const { instance } of instances) {
    const host = hostOf(instance, name, choice)
    if (host === undefined || isIP(host) !== family) continue
    const known = addresses.get(host) ?? addresses.size
    addresses.set(host, known)
    owners.push(known)
  }
  if (owners.length === 0) return undefined
  return { width: family === 4 ? 4 : 16, all: Buffer.concat([...addresses.keys()].map(addressBytes)), instances: owners }
}

/**
 * Returns the instance's address, else its node's. The node's address is also used if the instance's is the queried name itself, which
 * would loop.
 */
export function hostOf({ node, service }: NamedInstance['instance'], asked: string, choice: AddressChoice): string | undefined {
  const serviceAddress = selectServiceAddress(service, choice)
  const nodeAddress = selectNodeAddress(node, choice)
  if (serviceAddress === '') return nodeAddress === '' ? undefined : nodeAddress
  if (isIP(nodeAddress) !== 0 && fqdn(serviceAddress).toLowerCase() === asked.toLowerCase()) return nodeAddress
  return serviceAddress
}

export function fqdn(name: string): string {
  return name.endsWith('.') ? name : `${name}.`
}

export function addressRecord(name: string, address: string, ttl: number): Extract<DnsRecord, { type: 'A' | 'AAAA' }> | undefined {
  if (isIP(address) === 0) return undefined
  return { type: isIPv4(address) ? 'A' : 'AAAA', name, ttl, address }
}
