/** The IP addresses of this host. */
import { BlockList, isIP } from 'node:net'
import { networkInterfaces } from 'node:os'
import { isLoopbackHost } from './address.ts'

/** The addresses are cached for this time, because listing the interfaces takes milliseconds on a host with many containers. */
const cacheMs = 1000
let cached: { list: BlockList; atMs: number } | undefined

const familyOf = (address: string) => (isIP(address) === 6 ? 'ipv6' : 'ipv4')

/** True if a connection to `host` stays on this host. Of host names, only `localhost` is recognized. */
export function isOwnAddress(host: string): boolean {
  if (isLoopbackHost(host)) return true
  if (isIP(host) === 0) return false
  if (!cached || performance.now() - cached.atMs > cacheMs) cached = { list: listAddresses(), atMs: performance.now() }
  return cached.list.check(host, familyOf(host))
}

/** Compares IP addresses in any notation. False if one is not an IP address. */
export function isSameAddress(one: string, other: string): boolean {
  if (isIP(one) === 0 || isIP(other) === 0) return false
  if (one === other) return true
  const list = new BlockList()
  list.addAddress(one, familyOf(one))
  return list.check(other, familyOf(other))
}

export function interfaceAddresses(): string[] {
  try {
    return Object.values(networkInterfaces()).flatMap(each => each?.map(({ address }) => address) ?? [])
  } catch {
    // A sandbox may forbid listing the interfaces. Requests from this host's network addresses then count as remote.
    return []
  }
}

function listAddresses(): BlockList {
  const list = new BlockList()
  for (const address of ['0.0.0.0', '::', ...interfaceAddresses()]) list.addAddress(address, familyOf(address))
  return list
}
