/** Lists the addresses of this host and chooses the one to advertise. Other hosts can most likely reach the interface of the default route. */
import { readFileSync } from 'node:fs'
import { BlockList } from 'node:net'
import { networkInterfaces, type NetworkInterfaceInfo } from 'node:os'
import { parseNetwork } from './network.ts'

export interface HostAddress {
  /** Name of the network interface. */
  name: string
  address: string
  type: 'ipv4' | 'ipv6'
  /** Prefix length of the address's network. */
  size: number
  /** Whether the interface has the default route. */
  isDefault: boolean
  /** Whether the address is in a special-purpose range of RFC 6890. */
  isPrivate: boolean
  isLoopback: boolean
  /** Whether the address is neither loopback nor link-local, so that routers forward packets to it. */
  isForwardable: boolean
}

/** The interfaces and routing tables of the system. The tables are empty except on Linux. */
export interface HostNetwork {
  interfaces: NodeJS.Dict<NetworkInterfaceInfo[]>
  /** /proc/net/route */
  routes: string
  /** /proc/net/ipv6_route */
  routes6: string
}

export function readHostNetwork(): HostNetwork {
  return { interfaces: networkInterfaces(), routes: tableOf('/proc/net/route'), routes6: tableOf('/proc/net/ipv6_route') }
}

function tableOf(path: string): string {
  try {
    return readFileSync(path, 'latin1')
  } catch {
    return '' // Not Linux, or hidden from this process.
  }
}

/** Special-purpose addresses (RFC 6890). Address templates call these private. */
const special = new BlockList()
const special4 = '0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 192.88.99.0/24'
const more4 = '192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4'
const special6 = '::/127 64:ff9b::/96 100::/64 2001::/23 2001:db8::/32 2002::/16 fc00::/7 fe80::/10'
for (const each of `${special4} ${more4} ${special6}`.split(' ')) {
  const { address, bits, family } = parseNetwork(each)!
  special.addSubnet(address, bits, family)
}

/** Private networks (RFC 1918). The agent may pick an address in them when `advertise_addr` is not set. */
const ownNetworks = new BlockList()
ownNetworks.addSubnet('10.0.0.0', 8)
ownNetworks.addSubnet('172.16.0.0', 12)
ownNetworks.addSubnet('192.168.0.0', 16)

const linkLocal = new BlockList()
linkLocal.addSubnet('169.254.0.0', 16)
linkLocal.addSubnet('fe80::', 10, 'ipv6')

/** Returns the host's addresses: those on the default route's interface first, then IPv4 before IPv6, otherwise in the system's order. */
export function hostAddresses(network: HostNetwork): HostAddress[] {
  const default4 = defaultInterface(network.routes)
  const default6 = defaultInterface6(network.routes6)
  const all = Object.entries(network.interfaces).flatMap(([name, addresses]) =>
    (addresses ?? []).map(({ address, family, cidr, internal }): HostAddress => {
      const type = family === 'IPv6' ? 'ipv6' : 'ipv4'
      return {
        name,
        address,
        type,
        size: Number(cidr?.split('/')[1] ?? (type === 'ipv6' ? 128 : 32)),
        isDefault: name === (type === 'ipv6' ? default6 : default4),
        isPrivate: special.check(address, type),
        isLoopback: internal,
        isForwardable: !internal && !linkLocal.check(address, type),
      }
    }),
  )
  return all.sort((a, b) => Number(b.isDefault) - Number(a.isDefault) || a.type.localeCompare(b.type))
}

/** Returns the interface of the default route with the lowest metric. Columns: `Iface Destination Gateway Flags RefCnt Use Metric Mask`. */
function defaultInterface(routes: string): string | undefined {
  const found = rowsOf(routes).filter(([, destination, , , , , , mask]) => destination === '00000000' && mask === '00000000')
  return found.sort((a, b) => Number(a[6]) - Number(b[6]))[0]?.[0]
}

/** The columns differ from IPv4: the prefix length is second, the metric (hexadecimal) sixth and the interface last. */
function defaultInterface6(routes: string): string | undefined {
  const found = rowsOf(routes).filter(row => /^0{32}$/.test(row[0]!) && row[1] === '00' && row.at(-1) !== 'lo')
  return found.sort((a, b) => Number.parseInt(a[5]!, 16) - Number.parseInt(b[5]!, 16))[0]?.at(-1)
}

function rowsOf(table: string): string[][] {
  return table
    .split('\n')
    .map(line => line.trim().split(/\s+/))
    .filter(row => row.length > 7)
}

/** Returns an IPv4 address outside 127.0.0.0/8 from which this host can connect to 127.0.0.1. Only Linux permits such a connection. */
export function networkAddress(): string | undefined {
  if (process.platform !== 'linux') return undefined
  try {
    const candidates = hostAddresses(readHostNetwork()).filter(each => each.type === 'ipv4' && !each.address.startsWith('127.'))
    return (candidates.find(each => each.isForwardable) ?? candidates[0])?.address
  } catch {
    return undefined // A sandbox forbids listing the interfaces.
  }
}

/** Explains why `networkAddress` returns undefined. */
export function hostSourceProblem(): string {
  return process.platform === 'linux'
    ? 'the source address "host" needs an IPv4 address outside 127.0.0.0/8, and this host shows none; add one to any interface'
    : 'the source address "host" needs Linux; use 127.0.0.6, and make the app require credentials from there'
}

/** The address to advertise if `advertise_addr` is not set. Warns if there are several candidates, or only a public one. */
export function advertisedAddress(addresses: readonly HostAddress[], bind: string): { address: string; warning?: string } {
  const own = addresses.filter(each => each.type === 'ipv4' && ownNetworks.check(each.address))
  const other = bind === '::' ? addresses.filter(each => each.type === 'ipv6' && each.isForwardable) : []
  const candidates = own.length > 0 ? own : other
  const [first] = candidates
  if (!first) {
    const reachable = addresses.find(each => each.isForwardable)
    const warning = `advertise_addr is not set and this host has no private address: the agent advertises 127.0.0.1, which other hosts cannot reach. Set advertise_addr, to ${reachable?.address} for example`
    return { address: '127.0.0.1', ...(reachable && { warning }) }
  }
  if (candidates.length === 1) return { address: first.address }
  const list = candidates.map(each => `${each.address} (${each.name}${each.isDefault ? ', default route' : ''})`).join(', ')
  return {
    address: first.address,
    warning: `advertise_addr is not set and this host has ${candidates.length} addresses that other hosts may reach: ${list}; the agent advertises ${first.address}. Set advertise_addr to choose another`,
  }
}
