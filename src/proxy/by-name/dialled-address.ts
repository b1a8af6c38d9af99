/** Recognizes a virtual address in the host that an app dials. This file loads no schema, because the hook in child processes includes it. */
import { isIPv6 } from 'node:net'
import { addressBytes, addressText } from '../../lib/net/address-bytes.ts'
import { interfaceAddresses } from '../../lib/net/own-addresses.ts'
import { isVirtualAddress } from '../../mesh/plan/virtual-address.ts'

const mappedPrefix = addressBytes('::ffff:0.0.0.0').subarray(0, 12)
let usesRange: boolean | undefined

/**
 * Returns the virtual address that `host` spells, in dotted form. Returns undefined on a host that has an address in that range itself,
 * as pods of some Kubernetes clusters do: there, these addresses belong to the network.
 */
export function dialledVirtualAddress(host: string): string | undefined {
  const address = ipv4Of(host)
  if (address === undefined || !isVirtualAddress(address)) return undefined
  usesRange ??= interfaceAddresses().some(isVirtualAddress)
  return usesRange ? undefined : address
}

/** Accepts every notation that the system would dial as IPv4, such as `240.1`, `0xf0000001` and `::ffff:240.0.0.1`. */
function ipv4Of(host: string): string | undefined {
  if (host.includes(':') && isIPv6(host)) {
    const bytes = addressBytes(host)
    return bytes.subarray(0, 12).equals(mappedPrefix) ? addressText(bytes.subarray(12)) : undefined
  }
  if (!/^\d[\da-fx.]*$/i.test(host)) return undefined
  try {
    return new URL(`http://${host}`).hostname
  } catch {
    return undefined
  }
}
