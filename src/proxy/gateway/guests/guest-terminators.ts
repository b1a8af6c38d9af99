/** One `GuestTerminator` for each guest that calls, so that guests share no TLS context, connection pool, circuit breaker or retry budget. */
import type { Socket } from 'node:net'
import { logInternalError } from '../../../lib/internal-error.ts'
import { limitsBandwidth } from '../../../mesh/config/quotas.ts'
import { parseGuestHost } from '../../../mesh/names/guest-names.ts'
import type { GatewayPlan } from '../../../mesh/plan/plan.ts'
import type { KeyPair } from '../../control/certificates.ts'
import type { ProxyIdentity } from '../../identity/tls.ts'
import { CpuBudget } from '../../io/cpu-budget.ts'
import type { TerminatorOptions } from '../terminator.ts'
import { GuestTerminator } from './guest-terminator.ts'
import { HandshakeQueue } from './handshake-queue.ts'

/** Stands for all names in the guests' domain that belong to no guest. No guest or peer can have this name. */
const unknownGuest = '-'

export interface GuestTerminatorsOptions extends TerminatorOptions {
  /** Returns the certificate to present to guests: the same object until it changes, and undefined while there is none. */
  guestCertificate?: (() => KeyPair | undefined) | undefined
}

export class GuestTerminators {
  readonly #options: GuestTerminatorsOptions
  readonly #byGuest = new Map<string, GuestTerminator>()
  readonly #handshakes = new HandshakeQueue()
  readonly #refusedBudget = new CpuBudget()
  #plan: GatewayPlan | undefined
  #identity: ProxyIdentity | undefined
  #isDraining = false

  constructor(options: GuestTerminatorsOptions) {
    this.#options = options
  }

  /** Returns the guest that a lower-case server name is for, or undefined if the name is outside the guests' domain. */
  guestOf(serverName: string): string | undefined {
    const { self, guests } = this.#plan!
    const asked = self.guests && parseGuestHost(serverName, self.guests.domain)
    return asked && (guests.has(asked.guest) ? asked.guest : unknownGuest)
  }

  /**
   * Applies a new plan or certificate. Terminators without a connection are closed instead of updated, so that a change costs nothing for
   * guests that are not connected.
   */
  update(plan: GatewayPlan, identity: ProxyIdentity | undefined): void {
    const before = this.#plan
    this.#plan = plan
    this.#identity = identity
    for (const [guest, terminator] of this.#byGuest) {
      const isDeleted = guest !== unknownGuest && !plan.guests.has(guest)
      if (terminator.isIdle || isDeleted || identity === undefined || plan.self.guests === undefined) {
        terminator.close()
        this.#byGuest.delete(guest)
        continue
      }
      terminator.update(plan, identity)
      const isNewlyLimited = limitsBandwidth(plan.self.peerLimits, guest) && !limitsBandwidth(before?.self.peerLimits, guest)
      if (isNewlyLimited || plan.self.guests.domain !== before?.self.guests?.domain) terminator.retireConnections()
    }
  }

  /**
   * Queues the TLS handshake of a connection. When its turn comes, `open` is called, and must return the stream for TLS with the
   * ClientHello pushed back. If the gateway cannot serve the connection, `refuse` is called instead.
   */
  accept(serverName: string, client: Socket, open: () => Socket, refuse: () => void): void {
    this.#handshakes.add(client, () => {
      try {
        this.#begin(serverName, open, refuse)
      } catch (error) {
        logInternalError(this.#options.logger, error, 'accepting a connection; it is closed')
        client.destroy()
      }
    })
  }

  #begin(serverName: string, open: () => Socket, refuse: () => void): void {
    const [guest, pair] = [this.guestOf(serverName), this.#options.guestCertificate?.()]
    if (guest === undefined || pair === undefined || this.#identity === undefined) return refuse()
    let terminator = this.#byGuest.get(guest)
    if (terminator === undefined) {
      this.#byGuest.set(guest, (terminator = new GuestTerminator(guest, this.#plan!, this.#identity, this.#refusedBudget, this.#options)))
      if (this.#isDraining) terminator.drain()
    }
    terminator.accept(open(), pair)
  }

  drain(): void {
    this.#isDraining = true
    for (const terminator of this.#byGuest.values()) terminator.drain()
  }

  close(): void {
    this.#identity = undefined
    for (const terminator of this.#byGuest.values()) terminator.close()
  }
}
