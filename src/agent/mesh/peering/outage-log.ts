/**
 * Logs once when the stream to a peer ends, and once when it is up again. While the stream is down, a failed connection attempt is logged
 * only if its cause differs from the previous one for that address.
 */
import type { Clock } from '../../../lib/clock.ts'
import { formatDuration } from '../../../lib/duration.ts'
import type { Logger } from '../../../lib/log.ts'
import { heartbeatMs, type Status } from './session-state.ts'

export class OutageLog {
  readonly #options: { logger: Logger; clock: Clock; peer: string }
  #downSinceMs: number | undefined
  #heardMs: number | undefined
  /** The cause of the last failure at each address. */
  readonly #causes = new Map<string, string>()

  constructor(options: { logger: Logger; clock: Clock; peer: string }) {
    this.#options = options
  }

  /** Call this for each message on an accepted stream. */
  heard(): void {
    this.#heardMs = this.#options.clock.monotonicMs()
  }

  ended(address: string, { code, message }: Status): void {
    const { logger, clock, peer } = this.#options
    const nowMs = clock.monotonicMs()
    const heardMs = this.#heardMs ?? nowMs
    // A cut link ends the stream only after a timeout. So if a heartbeat is overdue, the outage counts from the last message.
    this.#downSinceMs ??= nowMs - heardMs > heartbeatMs ? heardMs : nowMs
    // Strip the digits before comparing, because gRPC's messages contain the time and the local port of the attempt.
    const cause = `${code} ${message.replaceAll(/\d+/g, '')}`
    const isKnown = this.#causes.get(address) === cause
    this.#causes.set(address, cause)
    logger[isKnown ? 'debug' : 'info']({ peer, address, code, error: message }, 'stream to peer ended')
  }

  /** Call this when the peer has responded on a new stream. */
  over(address: string): void {
    if (this.#downSinceMs === undefined) return
    const { logger, clock, peer } = this.#options
    const away = formatDuration(Math.round(clock.monotonicMs() - this.#downSinceMs))
    this.#downSinceMs = undefined
    this.#causes.clear()
    logger.info({ peer, address, away }, 'stream to peer is up again')
  }
}
