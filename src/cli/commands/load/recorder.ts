/** Collects the results of a run and reports them. Times are in milliseconds. */
import type { Outcome } from './connection.ts'

export interface Latency {
  mean: number
  p50: number
  p90: number
  p99: number
  p999: number
  max: number
}

export interface LoadReport {
  mode: 'open' | 'closed'
  connections: number
  /** The requested rate in an open loop. */
  rate?: number
  seconds: number
  /** Number of due requests: each has a response or an error. */
  requests: number
  answered: number
  /** The requests without a response, or with a status of 400 or above. */
  errors: number
  requestsPerSecond: number
  statuses: Record<string, number>
  failures: Record<string, number>
  /** The first failure that had a reason, such as the body of an error response. */
  firstFailure?: { outcome: Outcome | 'unanswered'; reason: string } | undefined
  /** Latency since the due time in an open loop, since sending in a closed loop. */
  latencyMs: Latency
  /** Delay of the generator itself in an open loop. High values mean a busy machine, not a slow mesh. */
  lateMs?: Latency
}

/** Limits the memory of a long run to 32 MiB for each list. */
const maxSamples = 4 * 1024 * 1024

/** A growing list of numbers without an object for each. Beyond `maxSamples`, the percentiles are those of a uniform random sample. */
export class Samples {
  #values = new Float64Array(4096)
  #count = 0
  #sum = 0
  #max = 0

  get count(): number {
    return this.#count
  }

  add(value: number): void {
    if (this.#count === this.#values.length && this.#count < maxSamples) {
      const grown = new Float64Array(this.#count * 2)
      grown.set(this.#values)
      this.#values = grown
    }
    const at = this.#count < maxSamples ? this.#count : Math.floor(Math.random() * (this.#count + 1))
    if (at < maxSamples) this.#values[at] = value
    this.#count += 1
    this.#sum += value
    this.#max = Math.max(this.#max, value)
  }

  latency(): Latency {
    const sorted = this.#values.slice(0, this.#count).sort()
    const at = (q: number) => sorted[Math.max(0, Math.ceil(q * sorted.length) - 1)] ?? 0
    const mean = this.#count === 0 ? 0 : this.#sum / this.#count
    return { mean, p50: at(0.5), p90: at(0.9), p99: at(0.99), p999: at(0.999), max: this.#max }
  }
}

export class Recorder {
  readonly latencies = new Samples()
  readonly #outcomes = new Map<Outcome | 'unanswered', number>()
  requests = 0
  errors = 0
  #firstFailure: LoadReport['firstFailure']

  record(outcome: Outcome | 'unanswered', latencyMs: number, reason: string): void {
    this.#outcomes.set(outcome, (this.#outcomes.get(outcome) ?? 0) + 1)
    this.requests += 1
    if (typeof outcome === 'number') this.latencies.add(latencyMs)
    if (typeof outcome === 'number' && outcome < 400) return
    this.errors += 1
    if (reason !== '') this.#firstFailure ??= { outcome, reason }
  }

  report(run: { mode: 'open' | 'closed'; connections: number; rate?: number; seconds: number; lateMs?: Latency }): LoadReport {
    const all = [...this.#outcomes]
    const statuses = Object.fromEntries(all.filter(([outcome]) => typeof outcome === 'number'))
    const failures = Object.fromEntries(all.filter(([outcome]) => typeof outcome === 'string'))
    const { lateMs, ...rest } = run
    return {
      ...rest,
      requests: this.requests,
      answered: this.latencies.count,
      errors: this.errors,
      requestsPerSecond: this.latencies.count / run.seconds,
      statuses,
      failures,
      ...(this.#firstFailure && { firstFailure: this.#firstFailure }),
      latencyMs: this.latencies.latency(),
      ...(lateMs ? { lateMs } : {}),
    }
  }
}
