/** Formats, parses and classifies network addresses. */
import { BlockList, isIP } from 'node:net'

/** `host:port`, with brackets around an IPv6 literal. */
export function hostPort(host: string, port: number | string): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/** Splits `host:port`, with a port in 1..65535. The host may be empty, as in Go. Undefined if the text is invalid. */
export function splitHostPort(text: string): { host: string; port: number } | undefined {
  const match = /^(?:\[([0-9A-Fa-f:.%a-z]+)\]|([^:[\]\s/@]*)):(\d{1,5})$/.exec(text)
  const port = Number(match?.[3])
  return match !== null && port >= 1 && port <= 65_535 ? { host: match[1] ?? match[2] ?? '', port } : undefined
}

const loopback = new BlockList()
loopback.addSubnet('127.0.0.0', 8)
loopback.addAddress('::1', 'ipv6')

const unrouted = new BlockList()
for (const [network, bits] of [
  ['10.0.0.0', 8],
  ['172.16.0.0', 12],
  ['192.168.0.0', 16],
  ['100.64.0.0', 10],
  ['169.254.0.0', 16],
] as const)
  unrouted.addSubnet(network, bits)
unrouted.addSubnet('fc00::', 7, 'ipv6')

/** True for an address that the internet does not route: RFC 1918, RFC 6598, RFC 3927 and RFC 4193. */
export function isPrivateAddress(host: string): boolean {
  return isIP(host) !== 0 && unrouted.check(host, isIP(host) === 6 ? 'ipv6' : 'ipv4')
}

/** True for `localhost`, `::1` and addresses in 127.0.0.0/8, in any notation. */
export function isLoopbackHost(host: string): boolean {
  return host === 'localhost' || (isIP(host) !== 0 && loopback.check(host, isIP(host) === 6 ? 'ipv6' : 'ipv4'))
}

/** The host of a URL as sockets take it: an IPv6 address has no brackets. */
export function hostOfUrl(url: string | URL): string {
  return new URL(url).hostname.replace(/^\[|\]$/g, '')
}

/** The host that a gateway advertises if it only dials out. No resolver has an address for it (RFC 6761 6.4). */
export const noAddress = 'dials-out-only.invalid'

export interface HostPort {
  host: string
  port: number
}
