/** Collects the results of a run and reports them. Times are in milliseconds. */
import { parseServedBy, type ServedBy } from '../../../../mesh/routing/served-by.ts'
import { isResponse, isSuccess, type Outcome, type Result } from './sender.ts'

export interface Latency {
  mean: number
  p50: number
  p90: number
  p99: number
  p999: number
  max: number
}

/** The number of latencies up to `upToMs`, and above the bound of the previous bucket. */
export interface Bucket {
  upToMs: number
  count: number
}

/** The settings and the timing of a run, which its loop adds to the recorded results. */
export interface Run {
  mode: 'open' | 'closed'
  /** In an open loop this is a limit, because connections are opened as needed. */
  connections: number
  /** The limit of in-flight requests on each connection. Set only for HTTP/2. */
  streams?: number | undefined
  /** The requested rate in an open loop. */
  rate?: number
  /** The time until the sending ended or the last response arrived, whichever was later. */
  seconds: number
  /** The number of requests in an open loop that had to wait for a free connection or stream. */
  queued?: number
  /** Delay of the generator itself in an open loop. High values mean a busy machine, not a slow mesh. */
  lateMs?: Latency
}

export interface LoadReport extends Run {
  /** Number of due requests: each has a response or an error. */
  requests: number
  answered: number
  /** The requests without a response, with a status of 400 or above, or with a gRPC status other than OK. */
  errors: number
  /** Responses per second, including those with an error status. */
  requestsPerSecond: number
  /** The size of all response bodies. */
  bytes: number
  bytesPerSecond: number
  statuses: Record<string, number>
  failures: Record<string, number>
  /** The responses of each target, the busiest first. Absent unless a sidecar has named a target. */
  servedBy?: (ServedBy & { answered: number; errors: number })[]
  /** The first failure that had a reason, such as the body of an error response. */
  firstFailure?: { outcome: Outcome; reason: string } | undefined
  /** Latency since the due time in an open loop, since sending in a closed loop. It includes failed requests, unless they could not connect. */
  latencyMs: Latency
  histogram: Bucket[]
}

/** Limits the memory of a long run to 32 MiB for each list. */
const maxSamples = 4 * 1024 * 1024

/** Limits the targets in a report, because a server outside the mesh may name a new one in each response. */
const maxTargets = 64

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

/** The bounds are 0.1, 0.2, 0.5, 1, 2, 5 ms and so on, so that the histograms of two runs can be compared. */
const boundOf = (bucket: number) => ([1, 2, 5][bucket % 3]! * 10 ** Math.floor(bucket / 3)) / 10
const bounds = Array.from({ length: 33 }, (_, bucket) => boundOf(bucket))

export class Recorder {
  readonly #latencies = new Samples()
  readonly #buckets = bounds.map(upToMs => ({ upToMs, count: 0 }))
  readonly #outcomes = new Map<Outcome, number>()
  readonly #servedBy = new Map<string, { answered: number; errors: number }>()
  requests = 0
  errors = 0
  /** When the last response arrived, on the clock of `nowMs`. */
  lastResponseMs = 0
  #answered = 0
  #bytes = 0
  #firstFailure: LoadReport['firstFailure']

  record({ outcome, reason, bodyBytes, servedBy }: Result, sinceMs: number, endMs: number): void {
    this.#outcomes.set(outcome, (this.#outcomes.get(outcome) ?? 0) + 1)
    this.requests += 1
    if (outcome !== 'connect') this.#addLatency(endMs - sinceMs)
    if (isResponse(outcome)) {
      this.#answered += 1
      this.#bytes += bodyBytes
      this.lastResponseMs = endMs
    }
    if (servedBy !== undefined) this.#countTarget(servedBy, outcome)
    if (isSuccess(outcome)) return
    this.errors += 1
    if (reason !== '') this.#firstFailure ??= { outcome, reason }
  }

  report(run: Run): LoadReport {
    const all = [...this.#outcomes]
    const perSecond = (count: number) => (count === 0 ? 0 : count / run.seconds)
    const servedBy = Array.from(this.#servedBy, ([value, counts]) => ({ ...parseServedBy(value), ...counts }))
    const isUsed = ({ count }: Bucket) => count > 0
    return {
      ...run,
      requests: this.requests,
      answered: this.#answered,
      errors: this.errors,
      requestsPerSecond: perSecond(this.#answered),
      bytes: this.#bytes,
      bytesPerSecond: perSecond(this.#bytes),
      statuses: Object.fromEntries(all.filter(([outcome]) => isResponse(outcome))),
      failures: Object.fromEntries(all.filter(([outcome]) => !isResponse(outcome))),
      ...(servedBy.length > 0 && { servedBy: servedBy.sort((a, b) => b.answered - a.answered) }),
      ...(this.#firstFailure && { firstFailure: this.#firstFailure }),
      latencyMs: this.#latencies.latency(),
      histogram: this.#buckets.slice(this.#buckets.findIndex(isUsed), this.#buckets.findLastIndex(isUsed) + 1),
    }
  }

  #countTarget(servedBy: string, outcome: Outcome): void {
    if (this.#servedBy.size >= maxTargets && !this.#servedBy.has(servedBy)) return
    const counts = this.#servedBy.getOrInsert(servedBy, { answered: 0, errors: 0 })
    counts.answered += 1
    if (!isSuccess(outcome)) counts.errors += 1
  }

  #addLatency(ms: number): void {
    this.#latencies.add(ms)
    this.#buckets.find(({ upToMs }) => ms <= upToMs)!.count += 1
  }
}
