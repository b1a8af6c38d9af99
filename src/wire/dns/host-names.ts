/**
 * The names that `isthmus up --dns` gives all programs of a host. The sidecar of `host` writes them to a file, from which a root process
 * copies them to /etc/hosts. That process trusts neither the file nor its writer.
 */
import { isIPv4 } from 'node:net'
import { isVirtualAddress } from '../../mesh/plan/virtual-address.ts'

/** The file in the cache directory of the sidecars. */
export const hostNamesFile = 'host-names'

export const hostNameLimits = {
  /** Limits for each peer, beyond the services that the operator has named. Every lookup of the host reads all of /etc/hosts. */
  imported: 1000,
  notImported: 100,
  /** The most names that the root process accepts. */
  names: 20_000,
  fileBytes: 8 * 1024 * 1024,
} as const

/** The address of a name that leads nowhere. Connections to it fail at once on any host, without a route or a rule. */
export const nowhere = '255.255.255.255'

/** A name at which the sidecar only sends `greeting`, so that a test of the names calls no partner. */
export const probe = { name: 'probe.isthmus.consul', address: '254.255.255.254', greeting: 'isthmus\n' } as const

export const maxFaultNames = 5

/** A finding of the check of a host's names. `names` are the first of the `count` names that it affects, unless it affects all. */
export interface NamesFault {
  code: string
  detail?: string | undefined
  names?: string[] | undefined
  count?: number | undefined
}

/** The address of each name. */
export type HostNameTable = ReadonlyMap<string, string>

/** Also refuses what a resolver would read as an address, and the names that programs expect on loopback. */
export function isHostName(name: string): boolean {
  return name.length <= 253 && /^(?:[\w-]{1,63}\.)*[a-z_][\w-]{0,62}$/.test(name) && !/(?:^|\.)localhost$|[A-Z]/.test(name)
}

export function encodeHostNames(table: HostNameTable): string {
  return Array.from(table, ([name, address]) => `${address} ${name}\n`).join('')
}

/** The first line of the file has the port at which the sidecar accepts the redirected connections. */
export const encodeCapturePort = (port: number) => `port ${port}\n`

/** Returns undefined if the text names no usable port. */
export function decodeCapturePort(text: string): number | undefined {
  const port = Number(/^port (\d{4,5})\n/.exec(text)?.[1])
  return port >= 1024 && port <= 65_535 ? port : undefined
}

/** Skips every line that is not a virtual address and one host name, and all names beyond the limit. */
export function decodeHostNames(text: string, limit: number = hostNameLimits.names): HostNameTable {
  const table = new Map<string, string>()
  for (const line of text.split('\n')) {
    if (table.size >= limit) break
    const [address = '', name = '', ...rest] = line.split(' ', 3)
    if (rest.length === 0 && isIPv4(address) && isVirtualAddress(address) && isHostName(name)) table.set(name, address)
  }
  return table
}
