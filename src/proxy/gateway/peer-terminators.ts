/** One `Terminator` for each peer that calls, so that peers share no connection pool, circuit breaker or retry budget. */
import type { Socket } from 'node:net'
import { limitsBandwidth } from '../../mesh/config/quotas.ts'
import type { GatewayPlan } from '../../mesh/plan/plan.ts'
import type { ProxyIdentity } from '../identity/tls.ts'
import { isPassedThrough, Terminator, type TerminatorOptions } from './terminator.ts'

export class PeerTerminators {
  readonly #options: TerminatorOptions
  readonly #byPeer = new Map<string, Terminator>()
  #plan: GatewayPlan | undefined
  #identity: ProxyIdentity | undefined
  #isDraining = false

  constructor(options: TerminatorOptions) {
    this.#options = options
  }

  /** False while a service or guests need TLS termination and the gateway has no certificate yet. */
  get ready(): boolean {
    const plan = this.#plan
    return plan === undefined || (plan.upstreams.size === 0 && plan.self.guests === undefined) || this.#identity !== undefined
  }

  update(plan: GatewayPlan, identity: ProxyIdentity | undefined): void {
    const before = this.#plan
    this.#plan = plan
    this.#identity = identity
    if (this.#byPeer.size === 0) return
    const passedNow = [...before!.wan.values()].filter(({ sni, upstream }) => upstream !== undefined && isPassedThrough(sni, plan))
    const trusted = new Set([...plan.roots.values()].map(each => each.peer))
    for (const [peer, terminator] of this.#byPeer) {
      terminator.update(
        plan,
        identity,
        passedNow.filter(route => route.peer === peer),
      )
      if (limitsBandwidth(plan.self.peerLimits, peer) && !limitsBandwidth(before?.self.peerLimits, peer)) terminator.retireConnections()
      if (trusted.has(peer)) continue
      terminator.close()
      this.#byPeer.delete(peer)
    }
  }

  /** Terminates TLS on a connection. The caller must have pushed the ClientHello back onto the socket. */
  accept(peer: string, socket: Socket): void {
    let terminator = this.#byPeer.get(peer)
    if (terminator === undefined) {
      this.#byPeer.set(peer, (terminator = new Terminator(peer, this.#options)))
      terminator.update(this.#plan!, this.#identity)
      if (this.#isDraining) terminator.drain()
    }
    terminator.accept(socket)
  }

  drain(): void {
    this.#isDraining = true
    for (const terminator of this.#byPeer.values()) terminator.drain()
  }

  close(): void {
    for (const terminator of this.#byPeer.values()) terminator.close()
  }
}
