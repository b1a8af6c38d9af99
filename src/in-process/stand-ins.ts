/** Addresses that stand for mesh names within this process. */
import { hostOf } from '../mesh/plan/mesh-names.ts'
import type { UpstreamName } from '../mesh/snapshot/snapshot.ts'

/** In the reserved range 240.0.0.0/4, which no network routes, and far from the virtual addresses of the catalog. */
const standInPrefix = '250.'
const standIns = new Map<string, string>()
const namesByStandIn = new Map<string, UpstreamName>()

/** For clients that look a name up before they connect. */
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
