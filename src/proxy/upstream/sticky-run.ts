/**
 * Keeps consecutive large requests to a distant gateway on one connection; such a series is a run. TCP shrinks the congestion window of a
 * connection that pauses, so switching connections for every request would repeat TCP's slow start, which costs round trips. The pool
 * switches connections after every run instead, which still loads the instances behind them evenly.
 */
import type { Clock } from '../../lib/clock.ts'
import { connectionRanks, type PooledConnection } from './pooled-connection.ts'

export const runLimits = {
  /** Most requests in a run. The limit does not apply if all connections lead to the same instance. */
  requests: 32,
  /** A run ends at this many concurrent requests, which are enough to keep another connection's congestion window open. */
  concurrent: 4,
  /** Only an exchange of at least this size keeps a run going. A smaller one fits into TCP's initial congestion window. */
  minBytes: 14 * 1024,
  minRttMs: 10,
  /** After a pause of this time plus two round trips, the congestion window is gone anyway. */
  pauseMs: 500,
} as const

export class StickyRun<Lease> {
  readonly #clock: Clock
  #connection: PooledConnection<Lease> | undefined
  #length = 0
  /** Time at which the run expires unless another large exchange completes; 0 if there is no run. */
  #untilMs = 0

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** The connection that the next request should stay on, if any. */
  next(maxLength: number): PooledConnection<Lease> | undefined {
    const connection = this.#connection
    if (this.#untilMs === 0 || connection === undefined || this.#length >= maxLength) return undefined
    if (connection.state !== 'READY' || connection.rank > connectionRanks.best || connection.failures > 0) return undefined
    if (this.#clock.monotonicMs() >= this.#untilMs) return void (this.#untilMs = 0)
    return connection.requests < runLimits.concurrent ? connection : undefined
  }

  used(connection: PooledConnection<Lease>, continuesRun: boolean): void {
    this.#connection = connection
    this.#length = continuesRun ? this.#length + 1 : 1
  }

  completed({ link }: PooledConnection<Lease>, bytes: number): void {
    const { rttMs } = link!
    if (bytes >= runLimits.minBytes && rttMs >= runLimits.minRttMs)
      this.#untilMs = this.#clock.monotonicMs() + runLimits.pauseMs + 2 * rttMs
  }

  end(): void {
    this.#connection = undefined
  }
}
