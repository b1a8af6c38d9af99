/**
 * Spares a working app the connections of its TCP check. MySQL bans a host after 100 connections without a login, and sshd and TLS servers
 * log each one. The check connects only after a failed call, or when a local app's listening socket has disappeared, and then until one
 * connection succeeds.
 */
import { coversAddress, recentListeners } from '../lib/dial/listeners.ts'
import { isOwnAddress } from '../lib/net/own-addresses.ts'
import { parseAddress } from './connect.ts'
import type { Outcome } from './poll.ts'

export class OnDemandProbe {
  readonly #address: string
  #isSuspect: boolean
  /** An app behind a NAT rule, such as a container's published port, may work without a listening socket. */
  #hadListener = true

  constructor(address: string, status: string) {
    this.#address = address
    this.#isSuspect = status !== 'passing'
  }

  suspect(): void {
    this.#isSuspect = true
  }

  async run(connect: () => Promise<Outcome>): Promise<Outcome> {
    const { host = '', port = 0 } = parseAddress(this.#address) ?? {}
    if (isOwnAddress(host)) {
      const hasListener = (await recentListeners(port)).some(each => coversAddress(each, host))
      if (this.#hadListener && !hasListener) this.suspect()
      this.#hadListener = hasListener
    }
    if (!this.#isSuspect) return { status: 'passing', output: `No connection to ${this.#address} has failed` }
    this.#isSuspect = false
    const outcome = await connect()
    if (outcome.status !== 'passing') this.suspect()
    return outcome
  }
}
