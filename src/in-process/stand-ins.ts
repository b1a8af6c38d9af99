/** Assigns stand-in addresses: placeholder IP addresses that represent mesh names, and are valid only within this process. */
import { hostOf } from '../mesh/plan/mesh-names.ts'
import type { UpstreamName } from '../mesh/snapshot/snapshot.ts'

/** Stand-in addresses lie in the reserved range 240.0.0.0/4, which no network routes, and far from the virtual addresses of the catalog. */
const standInPrefix = '250.'
const standIns = new Map<string, string>()
const namesByStandIn = new Map<string, { name: UpstreamName; isService: boolean }>()

/**
 * Returns the stand-in address of a name, for clients that resolve a name before they connect. With `isService`, it leads to the service
 * itself, even if the name lists ports.
 */
export function standInFor(name: UpstreamName, { isService = false } = {}): string {
  // The hook in child processes includes this file, and runs on Node versions without `getOrInsertComputed`.
  const key = `${isService} ${hostOf(name)}`
  let address = standIns.get(key)
  if (address === undefined) {
    const number = standIns.size + 1
    address = `${standInPrefix}${(number >> 16) & 255}.${(number >> 8) & 255}.${number & 255}`
    standIns.set(key, address)
    namesByStandIn.set(address, { name, isService })
  }
  return address
}

export function nameOfStandIn(address: string): UpstreamName | undefined {
  return namesByStandIn.get(address)?.name
}

export function isServiceStandIn(address: string): boolean {
  return namesByStandIn.get(address)?.isService === true
}
