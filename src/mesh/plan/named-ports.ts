/**
 * Maps a name and a dialled port to a service. A name lists its ports in `imported-services` (`HOST:PORT`) or in `service-defaults`
 * (`VirtualPorts`). This file loads no schema, because the hook in child processes includes it.
 */
import { hashText } from '../balance/hash.ts'
import { names } from '../snapshot/resource-names.ts'
import type { NamedPorts, NameRefusal } from '../snapshot/snapshot.ts'
import { shown } from '../names/service-name.ts'

const addressPrefix = '251.'

type Place = { namedPorts?: readonly NamedPorts[] | undefined } | undefined

const indexes = new WeakMap<readonly NamedPorts[], Map<string, NamedPorts>>()

/** `key` is an upstream name or a virtual address. Returns undefined if it leads to one service at every port. */
export function portsOf(key: string, place: Place): NamedPorts | undefined {
  const all = place?.namedPorts
  if (all === undefined) return undefined
  if (!indexes.has(all)) indexes.set(all, new Map(all.flatMap(each => [each.name, ...each.addresses].map(name => [name, each]))))
  return indexes.get(all)!.get(key)
}

/** Returns the key of the service that a connection to this port reaches. The port must be the dialled one, and not one from a header. */
export function keyAtPort(key: string, port: number, place: Place): string | NameRefusal {
  const listed = portsOf(key, place)
  if (listed === undefined) return key
  const found = listed.ports.find(each => each.port === port)
  return found?.upstream ?? { reason: 'unknown', text: `${listed.host} has no port ${port}; ${portsText(listed)}` }
}

export function portsText({ ports }: Pick<NamedPorts, 'ports'>): string {
  return `it has ${ports.map(each => `${each.port} (${shown(names.parse(each.upstream))})`).join(', ')}`
}

/** The virtual address of a name with ports. It is a hash, so it needs no reservation and survives a restore. Writes refuse a collision. */
export function addressOfPorts(host: string): string {
  const hash = hashText(host)
  return `${addressPrefix}${(hash >>> 16) & 255}.${(hash >>> 8) & 255}.${hash & 255}`
}

export function isAddressOfPorts(address: string): boolean {
  return address.startsWith(addressPrefix)
}
