/** Keeps one listener open at the address of the current plan. Open connections stay when the address changes. */
import { isIP } from 'node:net'
import { isAnyAddress } from '../../mesh/catalog/registration.ts'
import type { ListenAddress, Listener } from './listener.ts'

/** Callers learn of a new address when they have reconnected to their restarted agent, which can be seconds after this proxy. */
const overlapMs = 10_000

export class RebindingListener {
  readonly #open: (at: ListenAddress) => Listener
  #listener: Listener | undefined
  #former: Listener | undefined
  #at: ListenAddress | undefined

  constructor(open: (at: ListenAddress) => Listener) {
    this.#open = open
  }

  /** The listener, or undefined while there is no address. */
  get current(): Listener | undefined {
    return this.#listener
  }

  /**
   * Resolves after the first attempt to bind the address. Undefined closes the listener. With `mayOverlap`, the former address stays open
   * for a while if only the IP address changes.
   */
  async moveTo(at: ListenAddress | undefined, { mayOverlap = false } = {}): Promise<void> {
    if (at?.address !== this.#at?.address || at?.port !== this.#at?.port) {
      this.#former?.close()
      this.#former = this.#listener
      if (mayOverlap && at?.port === this.#at?.port && [at, this.#at].every(isSingleIp)) this.#former?.closeAfter(overlapMs)
      else this.#former?.close()
      this.#at = at
      this.#listener = at && this.#open(at)
    }
    await this.#listener?.firstAttempt()
  }

  /** Stops accepting. The listener opens again only at another address. */
  close(): void {
    this.#former?.close()
    this.#listener?.close()
  }
}

/** A wildcard or a name may include the other address, so the two could not be bound together. */
function isSingleIp(at: ListenAddress | undefined): boolean {
  return at !== undefined && at.socketPath === undefined && isIP(at.address) !== 0 && !isAnyAddress(at.address)
}
