/** Opens the connections of partners to a linked service, whose instances on the gateway's own host must not take them for local clients. */
import type { Socket } from 'node:net'
import type { Dialed } from '../../lib/dial/connect.ts'
import { dialForPartner } from '../../lib/dial/partner-source.ts'
import type { Endpoint, LinkedService } from '../../mesh/snapshot/snapshot.ts'
import { partnerSourceOf } from '../inbound/app-address.ts'
import type { OutsideDialer } from '../upstream/upstream-dialer.ts'

export class PartnerDialer implements OutsideDialer {
  readonly #dialer: OutsideDialer
  readonly #linked: () => LinkedService

  constructor(dialer: OutsideDialer, linked: () => LinkedService) {
    this.#dialer = dialer
    this.#linked = linked
  }

  get key(): string {
    const { serviceSourceAddress = '', avoidsHostAddress } = this.#linked().self
    return `${this.#dialer.key} ${serviceSourceAddress} ${avoidsHostAddress}`
  }

  dial(endpoint: Endpoint, timeoutMs: number): Promise<Dialed<Socket>> {
    const { self, tls } = this.#linked()
    const source = partnerSourceOf(self)
    if (source === undefined) return this.#dialer.dial(endpoint, timeoutMs)
    // The source address `host` may also replace the destination, but a certificate is verified for the registered one.
    const target = { ...endpoint, avoidsHostAddress: self.avoidsHostAddress }
    return dialForPartner(target, source, at => this.#dialer.dial(tls ? { ...at, address: endpoint.address } : at, timeoutMs))
  }
}
