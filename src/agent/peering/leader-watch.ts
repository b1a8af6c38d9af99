/**
 * Tells a server that does not lead when to send a dialer to the others. During an election, none of them would take its stream, and it would also try the
 * leader that has just ended. Consul's dialer then waits up to 64 s. So a dialer is kept waiting until a leader is there.
 */
import { pause } from '../../lib/time/abort.ts'
import type { Clock } from '../../lib/clock.ts'
import type { Servers } from '../servers/servers.ts'
import type { PeerTransport } from './transport.ts'

export interface LeaderWatchOptions {
  /** This server leads and takes streams. */
  leads: () => boolean
  servers: Pick<Servers, 'own' | 'leader'> | undefined
  transport: Pick<PeerTransport, 'reaches'>
  clock: Clock
}

/** Longer than the lease of a leader that was killed, and shorter than a dialer of isthmus waits for an answer. */
const patienceMs = 8000
const lookEveryMs = 100
const probeMs = 1000

export class LeaderWatch {
  readonly #options: LeaderWatchOptions
  #settling: Promise<void> | undefined
  #closed = false

  constructor(options: LeaderWatchOptions) {
    this.#options = options
  }

  /** Resolves when this server leads or another leader can be reached, and after `patienceMs` in any case. */
  settled(): Promise<void> {
    this.#settling ??= this.#settle().finally(() => (this.#settling = undefined))
    return this.#settling
  }

  close(): void {
    this.#closed = true
  }

  async #settle(): Promise<void> {
    const { clock, leads } = this.#options
    const endMs = clock.monotonicMs() + patienceMs
    while (!this.#closed && !leads() && !(await this.#isElsewhere()) && clock.monotonicMs() < endMs) {
      await pause(clock, lookEveryMs)
    }
  }

  /** The record of a leader stays for seconds after its end, so it counts only if it accepts connections. */
  async #isElsewhere(): Promise<boolean> {
    const { servers, transport } = this.#options
    const leader = servers?.leader
    if (!leader || leader.id === servers.own.id) return false
    return leader.grpcTlsPort === 0 || transport.reaches(leader.address, leader.grpcTlsPort, probeMs)
  }
}
