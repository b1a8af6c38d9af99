/**
 * Decides when a follower redirects a dialer to the other servers. During an election no server would accept the stream, and the dialer
 * would also try the leader that has just stopped. Consul's dialer then waits up to 64 s. So the dialer is held until there is a leader.
 */
import { pause } from '../../../lib/time/abort.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import type { PeerTransport } from './transport.ts'

export interface LeaderWatchOptions {
  /** Whether this server is the leader, and accepts streams. */
  leads: () => boolean
  servers: Pick<Servers, 'own' | 'leader'> | undefined
  transport: Pick<PeerTransport, 'reaches'>
  clock: Clock
}

/**
 * Longest time that a dialer is held. It is longer than the lease of a killed leader, and shorter than an isthmus dialer's response
 * timeout.
 */
const timeoutMs = 8000
const lookEveryMs = 100
const probeMs = 1000

export class LeaderWatch {
  readonly #options: LeaderWatchOptions
  #settling: Promise<void> | undefined
  #closed = false

  constructor(options: LeaderWatchOptions) {
    this.#options = options
  }

  /** Resolves when this server leads or another leader can be reached, and after `timeoutMs` in any case. */
  settled(): Promise<void> {
    this.#settling ??= this.#settle().finally(() => (this.#settling = undefined))
    return this.#settling
  }

  close(): void {
    this.#closed = true
  }

  async #settle(): Promise<void> {
    const { clock, leads } = this.#options
    const endMs = clock.monotonicMs() + timeoutMs
    while (!this.#closed && !leads() && !(await this.#isElsewhere()) && clock.monotonicMs() < endMs) {
      await pause(clock, lookEveryMs)
    }
  }

  /**
   * Whether another server is the leader. The leader's record in the store outlives the leader by seconds, so the record counts only if
   * that server accepts connections.
   */
  async #isElsewhere(): Promise<boolean> {
    const { servers, transport } = this.#options
    const leader = servers?.leader
    if (!leader || leader.id === servers.own.id) return false
    return leader.grpcTlsPort === 0 || transport.reaches(leader.address, leader.grpcTlsPort, probeMs)
  }
}
