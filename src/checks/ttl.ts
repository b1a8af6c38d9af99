/** A TTL check: its status is reported from outside. Without a report for the time-to-live it becomes critical. */
import type { Clock, Timer } from '../lib/clock.ts'
import { afterRunningFor } from '../lib/process-pause.ts'
import type { CheckRunner, Report } from './poll.ts'

export class Ttl implements CheckRunner {
  readonly #clock: Clock
  readonly #ttlMs: number
  readonly #report: Report
  #lastOutput: string
  #firstMs: number
  #timer: Timer | undefined

  /** `remainingMs`: how long the last report before a restart is still valid. */
  constructor(options: { clock: Clock; ttlMs: number; report: Report; remainingMs?: number; lastOutput?: string }) {
    this.#clock = options.clock
    this.#ttlMs = options.ttlMs
    this.#report = options.report
    this.#firstMs = options.remainingMs ?? options.ttlMs
    this.#lastOutput = options.lastOutput ?? ''
  }

  start(): void {
    this.#wait(this.#firstMs)
  }

  stop(): void {
    this.#timer?.cancel()
  }

  /** Records a report and restarts the time-to-live. */
  renew(output: string): void {
    this.#lastOutput = output
    this.#timer?.cancel()
    this.#wait(this.#ttlMs)
  }

  #wait(ms: number): void {
    this.#timer = afterRunningFor(this.#clock, ms, () => {
      const last = this.#lastOutput === '' ? '' : ` (last output before timeout follows): ${this.#lastOutput}`
      this.#report('critical', `TTL expired${last}`)
    })
  }
}

/** Cuts output to the configured size, with a note that it was cut. */
export function limitOutput(output: string, limit: number): string {
  const bytes = Buffer.from(output)
  if (bytes.length <= limit) return output
  return `${bytes.subarray(0, limit).toString('utf8')} ... (captured ${limit} of ${bytes.length} bytes)`
}
