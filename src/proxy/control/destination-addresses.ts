/**
 * Tracks the IP addresses that the host names of Destinations resolve to. A connection that sends no host name, such as one to a database,
 * is matched by its IP address; otherwise it would bypass the Destination's intentions. Earlier addresses are kept, because DNS may give
 * the app other addresses of the same pool.
 */
import { lookup } from 'node:dns/promises'
import { isIP } from 'node:net'
import { splitHostPort, type HostPort } from '../../lib/net/address.ts'

const limits = { addressesOfName: 256, freshMs: 1000 } as const

interface Name extends HostPort {
  /** IP addresses that the name has resolved to, oldest first. */
  addresses: Set<string>
  lookup?: Promise<boolean> | undefined
}

export class DestinationAddresses {
  /** The host names that are tracked, by `host:port`. */
  #names = new Map<string, Name>()

  /** Sets the names to track. `keys` are the captured addresses as `host:port`; those with an IP address are ignored. */
  follow(keys: Iterable<string>): void {
    const before = this.#names
    this.#names = new Map()
    for (const key of keys) {
      const at = splitHostPort(key)
      if (at && isIP(at.host) === 0) this.#names.set(key, before.get(key) ?? { ...at, addresses: new Set() })
    }
  }

  hasPort(port: number): boolean {
    for (const name of this.#names.values()) if (name.port === port) return true
    return false
  }

  /**
   * Resolves the tracked names with this port, or all names without `port`. Returns true if any has a new address. A name that cannot be
   * resolved keeps its addresses.
   */
  async resolve(port?: number): Promise<boolean> {
    const names = [...this.#names.values()].filter(each => (port ?? each.port) === each.port)
    return (await Promise.all(names.map(name => (name.lookup ??= lookUp(name))))).includes(true)
  }

  /** The key of the Destination that has this address. */
  keyAt({ host, port }: HostPort): string | undefined {
    for (const [key, name] of this.#names) if (name.port === port && name.addresses.has(host)) return key
    return undefined
  }

  /** The known addresses of each Destination, by its key. */
  get all(): Map<string, string[]> {
    return new Map([...this.#names].map(([key, { addresses }]) => [key, [...addresses].sort()]))
  }
}

async function lookUp(name: Name): Promise<boolean> {
  const { addresses } = name
  const found = await lookup(name.host, { all: true }).catch(() => [])
  setTimeout(() => (name.lookup = undefined), limits.freshMs).unref()
  const isNew = found.some(({ address }) => !addresses.has(address))
  for (const { address } of found) {
    addresses.delete(address)
    addresses.add(address)
  }
  for (const oldest of addresses) if (addresses.size > limits.addressesOfName) addresses.delete(oldest)
  return isNew
}
