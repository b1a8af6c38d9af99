/**
 * Ends connections on which nothing is heard: a host that vanishes closes none. One timer counts for all of them in steps, so that a pause of this
 * process is not taken for a silence of the other ends. While many connect at once, as after a restart of this server, they have more time: those that
 * were ended would only begin anew, and keep the others waiting.
 */
import type { Clock, Timer } from '../../lib/clock.ts'

const stepMs = 1000
/** More new connections than this in `steps` are a rush, in which the allowed silence is `patience` times as long. */
const rush = { connections: 20, steps: 10, patience: 6 } as const
/** So many steps of patience are given when a rush is foreseen. */
const foreseenSteps = 30

export class IdleTimeout<Connection> {
  readonly #clock: Clock
  readonly #maxMs: number
  readonly #onSilent: (connection: Connection) => void
  readonly #silentMs = new Map<Connection, number>()
  readonly #probes = new Map<Connection, () => boolean>()
  /** New connections by step, the present one first. */
  #opened: number[] = [0]
  /** Left of a rush that was foreseen. */
  #patientSteps = 0
  #timer: Timer | undefined

  constructor(options: { clock: Clock; maxMs: number; onSilent: (connection: Connection) => void }) {
    this.#clock = options.clock
    this.#maxMs = options.maxMs
    this.#onSilent = options.onSilent
    this.#stepLater()
  }

  /** Also starts to watch a connection. `hasProgress` is asked at each step from then on. */
  heard(connection: Connection, hasProgress?: () => boolean): void {
    if (hasProgress) this.#probes.set(connection, hasProgress)
    if (!this.#silentMs.has(connection)) this.#opened[0]! += 1
    this.#silentMs.set(connection, 0)
  }

  /** Returns for how long nothing was heard on it. */
  forget(connection: Connection): number {
    const ms = this.#silentMs.get(connection) ?? 0
    this.#silentMs.delete(connection)
    this.#probes.delete(connection)
    return ms
  }

  /** Many will connect, because another server has ended: those that are connected have more time from now on. */
  expectRush(): void {
    this.#patientSteps = foreseenSteps
  }

  close(): void {
    this.#timer?.cancel()
  }

  #stepLater(): void {
    this.#timer = this.#clock.after(stepMs, () => {
      this.#stepLater()
      this.#patientSteps = Math.max(0, this.#patientSteps - 1)
      const isRush = this.#patientSteps > 0 || this.#opened.reduce((sum, each) => sum + each, 0) > rush.connections
      this.#opened = [0, ...this.#opened.slice(0, rush.steps - 1)]
      const maxMs = isRush ? this.#maxMs * rush.patience : this.#maxMs
      for (const [connection, before] of this.#silentMs) {
        const ms = (this.#probes.get(connection)?.() ? 0 : before) + stepMs
        this.#silentMs.set(connection, ms)
        if (ms >= maxMs) this.#onSilent(connection)
      }
    })
  }
}
