/** Keeps one listener at the address that the plan has now. Open connections stay when it moves. */
import type { ListenAddress, Listener } from './listener.ts'

export class RebindingListener {
  readonly #open: (at: ListenAddress) => Listener
  #listener: Listener | undefined
  #address: string | undefined

  constructor(open: (at: ListenAddress) => Listener) {
    this.#open = open
  }

  /** Undefined while it has no address. */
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
