/** Parses networks in CIDR notation, such as 10.0.0.0/8. */
import { isIP } from 'node:net'

/** Returns the address and the length of its prefix. Undefined if the text is invalid. */
export function parseNetwork(text: string): { address: string; bits: number; family: 'ipv4' | 'ipv6' } | undefined {
  const match = /^([0-9a-fA-F.:]+)\/(\d{1,3})$/.exec(text)
  const version = match ? isIP(match[1]!) : 0
  if (!match || version === 0 || Number(match[2]) > (version === 6 ? 128 : 32)) return undefined
  return { address: match[1]!, bits: Number(match[2]), family: version === 6 ? 'ipv6' : 'ipv4' }
}
