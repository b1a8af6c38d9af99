/** Runs a check periodically. The first run is soon, at a random time; a run never overlaps the previous one. */
import type { KnownCause } from '../mesh/catalog/check-cause.ts'
import type { Clock, Timer } from '../lib/clock.ts'
import { timerDelay } from '../lib/duration.ts'
import { messageOf } from '../lib/errors.ts'
import { shortageOf } from './resource-shortage.ts'
import type { CheckDefinition, CheckStatus } from '../mesh/catalog/check.ts'

export interface Outcome {
  status: CheckStatus
  output: string
  cause?: KnownCause | undefined
  /** Set if the target has refused the connection. */
  isRefused?: boolean
  /** The error code if the probe failed for lack of a local resource. The status then says nothing about the target. */
  shortage?: string
}

/** The outcome of a probe that failed with this error. */
export function failure(output: string, error: unknown): Outcome {
  const shortage = shortageOf(error)
  return { status: 'critical', output, ...(shortage && { shortage }), ...(isRefusal(error) && { isRefused: true }) }
}

export function isRefusal(error: unknown): boolean {
  if (!(error instanceof Error)) return false
  const causes: unknown[] = [error.cause, ...(error instanceof AggregateError ? (error.errors as unknown[]) : [])]
  return (error as NodeJS.ErrnoException).code === 'ECONNREFUSED' || causes.some(isRefusal)
}

export type Report = (status: CheckStatus, output: string, cause?: KnownCause) => void

/** Reports the status of one check until stopped. */
export interface CheckRunner {
  start(): void
  stop(): void
  /** Runs the check now instead of at its next interval. */
  runNow?(): void
}

/** Shorter intervals are raised to this, as in Consul, to protect the machine and the target. */
export const minIntervalMs = 1000
const maxFirstDelayMs = 1000
/**
 * A service that was just registered is often still starting. So until a check first passes, it runs every `intervalMs`, for at most
 * `forMs`.
 */
const eager = { intervalMs: minIntervalMs, forMs: 30_000 } as const
/**
 * Delay between `runNow` and the run. The sockets of a killed process close one after another, so an immediate check could still connect.
 */
const soonMs = 50
export const defaultTimeoutMs = 10_000
export const defaultOutputSize = 4096

export class Poll implements CheckRunner {
  readonly #clock: Clock
  readonly #intervalMs: number
  readonly #probe: (signal: AbortSignal) => Promise<Outcome>
  readonly #report: Report
  readonly #onShortage: ((code: string) => void) | undefined
  readonly #stop = new AbortController()
  #timer: Timer | undefined
  #running = false
  /** True if a run that `runNow` requested is scheduled. */
  #scheduled = false
  #again = false
  readonly #eager: boolean
  #eagerUntilMs = 0

  /** Set `eager` to false for checks that cost more than a connection: they always run at their interval. */
  constructor(options: {
    clock: Clock
    intervalMs: number
    probe: (signal: AbortSignal) => Promise<Outcome>
    report: Report
    /** Called instead of `report` if the probe lacked a local resource. */
    onShortage?: (code: string) => void
    eager?: boolean
  }) {
    this.#clock = options.clock
    this.#intervalMs = Math.max(minIntervalMs, options.intervalMs || 0)
    this.#probe = options.probe
    this.#report = options.report
    this.#onShortage = options.onShortage
    this.#eager = options.eager ?? true
  }

  start(): void {
    if (this.#eager) this.#eagerUntilMs = this.#clock.monotonicMs() + eager.forMs
    this.#next(Math.random() * Math.min(this.#intervalMs, maxFirstDelayMs))
  }

  stop(): void {
    this.#stop.abort()
    this.#timer?.cancel()
  }

  runNow(): void {
    // A run in progress may still see the target's old state, so run again afterwards. Do not postpone a run that is already scheduled.
    if (this.#running || this.#scheduled) this.#again = true
    else if (this.#timer !== undefined) {
      this.#timer.cancel()
      this.#scheduled = true
      this.#next(soonMs)
    }
  }

  #next(delayMs: number): void {
    if (!this.#stop.signal.aborted) this.#timer = this.#clock.after(delayMs, () => void this.#run())
  }

  /** A probe that throws makes the check critical. */
  async #attempt(): Promise<Outcome> {
    try {
      return await this.#probe(this.#stop.signal)
    } catch (error) {
      return failure(`the check could not run: ${messageOf(error)}`, error)
    }
  }

  async #run(): Promise<void> {
    const began = this.#clock.monotonicMs()
    this.#running = true
    this.#scheduled = false
    const { status, output, cause, shortage } = await this.#attempt()
    this.#running = false
    if (this.#stop.signal.aborted) return
    if (shortage === undefined) this.#report(status, output, cause)
    else this.#onShortage?.(shortage)
    if (status !== 'critical') this.#eagerUntilMs = 0
    const intervalMs = began < this.#eagerUntilMs ? Math.min(eager.intervalMs, this.#intervalMs) : this.#intervalMs
    const delayMs = this.#again ? soonMs : Math.max(0, intervalMs - (this.#clock.monotonicMs() - began))
    this.#scheduled = this.#again
    this.#again = false
    this.#next(delayMs)
  }
}

/**
 * Returns a check's timeout in whole milliseconds, as timers and signals need. The default is the interval, between 1 s and 10 s, so that
 * runs do not overlap.
 */
export function timeoutOf({ timeoutMs = 0, intervalMs = 0 }: CheckDefinition): number {
  if (timeoutMs > 0) return timerDelay(timeoutMs)
  return intervalMs > 0 ? Math.min(defaultTimeoutMs, Math.max(minIntervalMs, timerDelay(intervalMs))) : defaultTimeoutMs
}

/**
 * Changes the status only after several equal results (SuccessBeforePassing, FailuresBeforeWarning, FailuresBeforeCritical). The first
 * result always counts.
 */
export function withThresholds(definition: CheckDefinition, report: Report): Report {
  const { successBeforePassing = 0, failuresBeforeCritical = 0 } = definition
  const failuresBeforeWarning = definition.failuresBeforeWarning || failuresBeforeCritical
  let successes = successBeforePassing
  let failures = failuresBeforeCritical
  return (status, output, cause) => {
    if (status !== 'critical') {
      successes += 1
      failures = 0
      if (successes >= successBeforePassing) report(status, output, cause)
      return
    }
    failures += 1
    successes = 0
    if (failures >= failuresBeforeCritical) report('critical', output, cause)
    else if (failures >= failuresBeforeWarning) report('warning', output, cause)
  }
}
