/**
 * Groups anonymous connections by source address, so that one source cannot keep the others out of a full gateway. Many honest clients may
 * share an address, so a source has no limit of its own: it loses a connection only when the gateway is full and another source needs room.
 */
import { isIPv6 } from 'node:net'
import { addressBytes } from '../../lib/net/address-bytes.ts'

export class ClientSources<Client> {
  readonly #sourceOf = new Map<Client, string>()
  readonly #clientsOf = new Map<string, Set<Client>>()

  get size(): number {
    return this.#sourceOf.size
  }

  add(client: Client, address = ''): void {
    const source = sourceOf(address)
    this.#sourceOf.set(client, source)
    this.#clientsOf.set(source, (this.#clientsOf.get(source) ?? new Set<Client>()).add(client))
  }

  delete(client: Client): void {
    const source = this.#sourceOf.get(client)!
    if (!this.#sourceOf.delete(client)) return
    const clients = this.#clientsOf.get(source)!
    clients.delete(client)
    if (clients.size === 0) this.#clientsOf.delete(source)
  }

  /**
   * Removes and returns the connection that must make room for one from `address`: an idle one of the largest source, or else its newest.
   * Returns undefined unless that source has more than twice as many as `address` would have, so that similar sources do not evict each other.
   */
  displace(address = '', isIdle: (client: Client) => boolean = () => false): Client | undefined {
    let largest = new Set<Client>()
    for (const clients of this.#clientsOf.values()) if (clients.size > largest.size) largest = clients
    if (largest.size <= 2 * ((this.#clientsOf.get(sourceOf(address))?.size ?? 0) + 1)) return undefined
    let chosen!: Client
    for (chosen of largest) if (isIdle(chosen)) break
    this.delete(chosen)
    return chosen
  }
}

/** Returns the source that an address counts as. For IPv6 that is the /64 network, because one host usually has all of it. */
export function sourceOf(address: string): string {
  return isIPv6(address) && !address.includes('.') ? addressBytes(address).toString('hex', 0, 8) : address
}
