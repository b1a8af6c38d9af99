/** Assigns stand-in addresses: placeholder IP addresses that represent mesh names, and are valid only within this process. */
import { hostOf } from '../mesh/plan/mesh-names.ts'
import type { UpstreamName } from '../mesh/snapshot/snapshot.ts'

/** Stand-in addresses lie in the reserved range 240.0.0.0/4, which no network routes, and far from the virtual addresses of the catalog. */
const standInPrefix = '250.'
const standIns = new Map<string, string>()
const namesByStandIn = new Map<string, UpstreamName>()

/** Returns the stand-in address of a name, for clients that resolve a name before they connect. */
export function standInFor(name: UpstreamName): string {
  let address = standIns.get(hostOf(name))
  if (address === undefined) {
    const number = standIns.size + 1
    address = `${standInPrefix}${(number >> 16) & 255}.${(number >> 8) & 255}.${number & 255}`
    standIns.set(hostOf(name), address)
    namesByStandIn.set(address, name)
  }
  return address
}

export function nameOfStandIn(address: string): UpstreamName | undefined {
  return namesByStandIn.get(address)
}
