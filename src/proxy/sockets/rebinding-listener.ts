/** Keeps one listener open at the address of the current plan. Open connections stay when the address changes. */
import type { ListenAddress, Listener } from './listener.ts'

export class RebindingListener {
  readonly #open: (at: ListenAddress) => Listener
  #listener: Listener | undefined
  #address: string | undefined

  constructor(open: (at: ListenAddress) => Listener) {
    this.#open = open
  }

  /** The listener, or undefined while there is no address. */
  get current(): Listener | undefined {
    return this.#listener
  }

  /** Resolves after the first attempt to bind the address. Undefined closes the listener. */
  async moveTo(at: ListenAddress | undefined): Promise<void> {
    const address = at && `${at.address}:${at.port}`
    if (address !== this.#address) {
      this.#address = address
      this.#listener?.close()
      this.#listener = at && this.#open(at)
    }
    await this.#listener?.firstAttempt()
  }

  /** Stops accepting. The listener opens again only at another address. */
  close(): void {
    this.#listener?.close()
  }
}
