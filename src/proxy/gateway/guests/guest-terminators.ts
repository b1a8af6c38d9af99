/** One `GuestTerminator` for each guest that calls, so that guests share no TLS context, connection pool, circuit breaker or retry budget. */
import type { Socket } from 'node:net'
import { isDeepStrictEqual } from 'node:util'
import { changedKeys } from '../../../lib/collections/map-versions.ts'
import { logInternalError } from '../../../lib/internal-error.ts'
import { limitsBandwidth } from '../../../mesh/config/quotas.ts'
import { parseGuestHost } from '../../../mesh/names/guest-names.ts'
import type { GatewayPlan } from '../../../mesh/plan/plan.ts'
import type { KeyPair } from '../../control/certificates.ts'
import type { ProxyIdentity } from '../../identity/tls.ts'
import { CpuBudget } from '../../io/cpu-budget.ts'
import type { TerminatorOptions } from '../terminator.ts'
import { GuestTerminator, type GuestRouting } from './guest-terminator.ts'
import { HandshakeQueue } from '../handshake-queue.ts'

/** Stands for all names in the guests' domain that belong to no guest. No guest or peer can have this name. */
const unknownGuest = '-'

/**
 * The number of terminators that are retained without a connection, so that a guest that reconnects for each call finds its TLS contexts
 * and its connection to the sidecar. Each takes about 170 KB.
 */
export const maxIdleTerminators = 128

export interface GuestTerminatorsOptions extends TerminatorOptions {
  /** Returns the certificate to present to guests: the same object until it changes, and undefined while there is none. */
  guestCertificate?: (() => KeyPair | undefined) | undefined
}

export class GuestTerminators {
  readonly #options: GuestTerminatorsOptions
  readonly #byGuest = new Map<string, GuestTerminator>()
  /** The guests whose terminator has no connection, in the order in which they disconnected. */
  readonly #idle = new Set<string>()
  readonly #handshakes = new HandshakeQueue()
  readonly #refusedBudget = new CpuBudget()
  #plan: GatewayPlan | undefined
  /** The same object for as long as its content is unchanged. Terminators hold it instead of a plan, so they retain no earlier plans. */
  #routing: GuestRouting | undefined
  #identity: ProxyIdentity | undefined
  /** Stays true if an update throws, so that the next one reaches every terminator and no revocation is lost. */
  #isUpdating = false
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
   * Applies a new plan or certificate to the terminators that it concerns, so that a change for one guest costs nothing for the others.
   * Those without a connection are closed instead of updated.
   */
  update(plan: GatewayPlan, identity: ProxyIdentity | undefined): void {
    const before = this.#plan
    const { self, upstreams, chains, calledNames, routable, roots } = plan
    const concernsAll = before === undefined || this.#isUpdating || identity !== this.#identity || !isSameRouting(before, plan)
    if (concernsAll) this.#routing = { self, upstreams, chains, calledNames, routable, roots }
    this.#plan = plan
    this.#identity = identity
    this.#isUpdating = true
    for (const guest of concernsAll ? this.#byGuest.keys() : changedKeys(before.guests, plan.guests)) {
      const terminator = this.#byGuest.get(guest)
      if (terminator === undefined) continue
      const isDeleted = guest !== unknownGuest && !plan.guests.has(guest)
      if (terminator.isIdle || isDeleted || identity === undefined || self.guests === undefined) {
        this.#remove(guest)
        continue
      }
      terminator.update(this.#routing!, identity, plan.guests.get(guest))
      const isNewlyLimited = limitsBandwidth(self.peerLimits, guest) && !limitsBandwidth(before?.self.peerLimits, guest)
      if (isNewlyLimited || self.guests.domain !== before?.self.guests?.domain) terminator.retireConnections()
    }
    this.#isUpdating = false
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
      terminator = new GuestTerminator(guest, this.#routing!, this.#identity, this.#refusedBudget, this.#options)
      terminator.update(this.#routing!, this.#identity, this.#plan!.guests.get(guest))
      this.#byGuest.set(guest, terminator)
      if (this.#isDraining) terminator.drain()
    }
    const socket = open()
    this.#idle.delete(guest)
    terminator.accept(socket, pair)
    socket.once('close', () => this.#retainIfIdle(guest))
  }

  #retainIfIdle(guest: string): void {
    if (this.#byGuest.get(guest)?.isIdle) this.#idle.add(guest)
    if (this.#idle.size > maxIdleTerminators) this.#remove(this.#idle.values().next().value!)
  }

  #remove(guest: string): void {
    this.#byGuest.get(guest)!.close()
    this.#byGuest.delete(guest)
    this.#idle.delete(guest)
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

/** `routable` is not compared, because it is derived from the upstreams and chains. */
function isSameRouting(a: GuestRouting, b: GuestRouting): boolean {
  return (
    a.upstreams === b.upstreams &&
    a.chains === b.chains &&
    a.calledNames === b.calledNames &&
    changedKeys(a.roots, b.roots).length === 0 &&
    isDeepStrictEqual(a.self, b.self)
  )
}
