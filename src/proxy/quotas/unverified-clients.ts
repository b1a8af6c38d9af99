/**
 * The connections at a gateway whose client is not verified yet, so that anyone could have opened them. They count for no peer, and are
 * evicted when the gateway is full.
 */
export class UnverifiedClients<Client extends object> {
  /** The remote address of each connection, oldest connection first. */
  readonly #addresses = new Map<Client, string | undefined>()
  readonly #counts = new Map<string | undefined, number>()

  /** Adding a client again updates its address, which a PROXY protocol header changes. */
  add(client: Client & { remoteAddress?: string | undefined }): void {
    this.delete(client)
    const address = client.remoteAddress
    this.#addresses.set(client, address)
    this.#counts.set(address, (this.#counts.get(address) ?? 0) + 1)
  }

  delete(client: Client): void {
    const address = this.#addresses.get(client)
    if (!this.#addresses.delete(client)) return
    const left = this.#counts.get(address)! - 1
    if (left > 0) this.#counts.set(address, left)
    else this.#counts.delete(address)
  }

  /**
   * Returns the oldest connection whose address has at least the average number of connections, so that a flood evicts its own connections
   * first.
   */
  nextToEvict(): Client | undefined {
    const average = Math.floor(this.#addresses.size / this.#counts.size)
    for (const [client, address] of this.#addresses) if (this.#counts.get(address)! >= average) return client
    return undefined
  }
}
