/**
 * Closes silent connections, because a host that vanishes does not close its own. One timer adds a step of silence to all connections every
 * second, so that a pause of this process counts as only one step. During a burst of new connections, as after a restart of this server,
 * the timeout is longer: agents whose connections were closed would only reconnect and delay the others.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'

const stepMs = 1000
/** More than `connections` new connections within `steps` steps are a burst, which multiplies the timeout by `timeoutFactor`. */
const rush = { connections: 20, steps: 10, timeoutFactor: 6 } as const
/** Number of steps for which `expectRush` extends the timeout. */
const foreseenSteps = 30

export class IdleTimeout<Connection> {
  readonly #clock: Clock
  readonly #maxMs: number
  readonly #onSilent: (connection: Connection) => void
  readonly #silentMs = new Map<Connection, number>()
  readonly #probes = new Map<Connection, () => boolean>()
  /** Number of new connections in each recent step, the current step first. */
  #opened: number[] = [0]
  /** Remaining steps of the extension that `expectRush` started. */
  #patientSteps = 0
  #timer: Timer | undefined

  constructor(options: { clock: Clock; maxMs: number; onSilent: (connection: Connection) => void }) {
    this.#clock = options.clock
    this.#maxMs = options.maxMs
    this.#onSilent = options.onSilent
    this.#stepLater()
  }

  /** Resets the silence of a connection, and starts to watch it if it is new. From then on, `hasProgress` is polled at each step. */
  heard(connection: Connection, hasProgress?: () => boolean): void {
    if (hasProgress) this.#probes.set(connection, hasProgress)
    if (!this.#silentMs.has(connection)) this.#opened[0]! += 1
    this.#silentMs.set(connection, 0)
  }

  /** Stops watching a connection. Returns how long it has been silent, in ms. */
  forget(connection: Connection): number {
    const ms = this.#silentMs.get(connection) ?? 0
    this.#silentMs.delete(connection)
    this.#probes.delete(connection)
    return ms
  }

  /** Extends the timeout from now on. Call it when many agents are about to connect, because another server has stopped. */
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
      const maxMs = isRush ? this.#maxMs * rush.timeoutFactor : this.#maxMs
      for (const [connection, before] of this.#silentMs) {
        const ms = (this.#probes.get(connection)?.() ? 0 : before) + stepMs
        this.#silentMs.set(connection, ms)
        if (ms >= maxMs) this.#onSilent(connection)
      }
    })
  }
}
