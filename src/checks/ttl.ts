/**
 * A TTL check: its status is reported from outside. It becomes critical if no report arrives within the TTL, unless this process had no
 * free file descriptor to accept one.
 */
import type { Clock, Timer } from '../lib/clock.ts'
import { afterRunningFor } from '../lib/time/process-pause.ts'
import { descriptorWatch } from './resource-shortage.ts'
import type { CheckRunner, Report } from './poll.ts'

export class Ttl implements CheckRunner {
  readonly #clock: Clock
  readonly #ttlMs: number
  readonly #report: Report
  readonly #onShortage: ((code: string) => void) | undefined
  #lastOutput: string
  #firstMs: number
  #timer: Timer | undefined

  /** `remainingMs`: how long the last report before a restart is still valid. */
  constructor(options: {
    clock: Clock
    ttlMs: number
    report: Report
    onShortage?: (code: string) => void
    remainingMs?: number
    lastOutput?: string
  }) {
    this.#clock = options.clock
    this.#ttlMs = options.ttlMs
    this.#report = options.report
    this.#onShortage = options.onShortage
    this.#firstMs = options.remainingMs ?? options.ttlMs
    this.#lastOutput = options.lastOutput ?? ''
  }

  start(): void {
    descriptorWatch.add(this)
    this.#wait(this.#firstMs)
  }

  stop(): void {
    descriptorWatch.delete(this)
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
      const shortage = descriptorWatch.lastShortage()
      if (shortage && shortage.agoMs < this.#ttlMs) {
        this.#onShortage?.(shortage.code)
        return this.#wait(this.#ttlMs - shortage.agoMs)
      }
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
