/**
 * Ejects endpoints for a time, for three separate reasons, each with a breaker of its own (breaker.ts):
 *
 * - `unreachable`: connecting failed. The endpoint is skipped while there are others, however many are ejected. The time doubles with each
 *   consecutive failure. After half of it, the address may be probed in the background. After all of it, one caller tries it while the others still
 *   skip it: a host that does not respond costs one caller its timeout, not all of them. If no other endpoint is left, callers try it anyway, unless
 *   connecting timed out repeatedly; then only probes are sent.
 * - `app-unreached`: the endpoint's sidecar reports that it cannot reach its application. The endpoint is skipped as well. Neither a connection nor
 *   a probe shows whether the application is back, so requests are sent there again after the time; if it still fails, they fail over.
 * - `responses`: too many consecutive 5xx responses, or requests that it never answered (silence.ts). The policy is in ejection.ts. Ignored
 *   when fewer than the panic threshold would remain, because those would be overloaded.
 *
 * An endpoint that refuses connections at a limit is not ejected, and counts as reachable. For a time, it is only picked after the others.
 *
 * Health checks are separate: unhealthy endpoints are not in any picker.
 */
import { addressOf, type Endpoint } from '../snapshot/snapshot.ts'
import type { OutlierLimits } from '../routing/balance-settings.ts'
import { Breaker, type Backoff } from './breaker.ts'
import { ejectAfterError } from './ejection.ts'
import { realSources, type Picker, type Skip, type Sources } from './picker.ts'

export const ejectionLimits = {
  /** Ejection time for `unreachable` and `app-unreached`. Doubles with each consecutive failure. */
  firstMs: 5000,
  longestMs: 60_000,
  /** After this many consecutive connect timeouts, callers fail at once if no other address is left. */
  mostTimeouts: 2,
  /** Longest delay between a connect timeout and the next probe of the address. */
  probeAfterTimeoutMs: 2500,
  /** Upper bound for the number of `app-unreached` reports that it takes to eject a gateway, which has several instances behind it. */
  mostReports: 8,
} as const

const doubling: Backoff = { baseMs: ejectionLimits.firstMs, maxMs: ejectionLimits.longestMs, growth: 'exponential' }

const afterLimit: Backoff = { baseMs: 1000, maxMs: 30_000, growth: 'exponential' }

export type EjectionCause = 'unreachable' | 'app-unreached' | 'responses'

export interface Ejection {
  address: string
  cause: EjectionCause
  /** Time until a request or a probe tries the address again. */
  nextTrialMs: number
}

interface Unreachable {
  breaker: Breaker
  /** Time from which the address may be probed in the background. */
  probeAtMs: number
  /** A probe or a caller is connecting. */
  probed: boolean
  /** Consecutive connect timeouts. */
  timeouts: number
}

interface Unreached {
  breaker: Breaker
  /** Time of the last report. */
  atMs: number
}

export class Outlier {
  readonly #sources: Sources
  readonly #unreachable = new Map<string, Unreachable>()
  readonly #unreached = new Map<string, Unreached>()
  readonly #suspects = new Map<string, Breaker>()
  /** Addresses that have refused a connection at a limit. */
  readonly #full = new Map<string, Breaker>()
  /** Addresses with connections that do not answer pings: used only if no other is left. */
  readonly #silent = new Set<string>()
  /** Addresses ejected for their responses. `#earliestMs` is when the first of them may return. */
  readonly #out = new Set<string>()
  #earliestMs = Infinity
  #limits: OutlierLimits | undefined
  #addresses = 0

  /** Without limits, responses never eject an endpoint. */
  constructor(limits?: OutlierLimits, sources: Sources = realSources) {
    this.#limits = limits
    this.#sources = sources
  }

  /** Number of addresses ejected now. */
  get ejected(): number {
    return this.ejections.length
  }

  /** The addresses that are ejected now, each with one cause. */
  get ejections(): Ejection[] {
    this.#expire()
    const now = this.#sources.now()
    const found = new Map<string, Ejection>()
    const add = (address: string, cause: EjectionCause, atMs: number) =>
      found.set(address, { address, cause, nextTrialMs: Math.max(0, atMs - now) })
    for (const address of this.#out) add(address, 'responses', this.#suspects.get(address)!.untilMs)
    for (const [address, { breaker }] of this.#unreached) if (breaker.isOpen(now)) add(address, 'app-unreached', breaker.untilMs)
    for (const [address, { probeAtMs }] of this.#unreachable) add(address, 'unreachable', probeAtMs)
    return [...found.values()]
  }

  /** False only if no address is ejected or silent. */
  get hasFaults(): boolean {
    return this.#unreachable.size > 0 || this.#out.size > 0 || this.#unreached.size > 0 || this.#silent.size > 0
  }

  /** True if the endpoint is ejected, for whichever cause. */
  avoids(endpoint: Endpoint): boolean {
    if (!this.hasFaults) return false
    this.#expire()
    const address = addressOf(endpoint)
    return this.#unreachable.has(address) || this.#out.has(address) || this.#hasNoApp(address, this.#sources.now())
  }

  /** Applies a new plan and forgets addresses that are not in it. */
  update(limits: OutlierLimits | undefined, addresses: ReadonlySet<string>): void {
    this.#limits = limits
    this.#addresses = addresses.size
    for (const known of [this.#unreachable, this.#unreached, this.#suspects, this.#full, this.#out, this.#silent])
      for (const address of known.keys()) if (!addresses.has(address)) known.delete(address)
  }

  /** Records whether connections to this address have stopped answering pings. */
  silent(address: string, isSilent: boolean): void {
    if (isSilent) this.#silent.add(address)
    else this.#silent.delete(address)
  }

  /** Connecting failed. Returns true if this ejects the address, or extends the ejection. */
  failed(address: string, timedOut = false): boolean {
    const known = this.#unreachable.get(address)
    const now = this.#sources.now()
    // Attempts that began before the ejection add no information.
    if (known?.breaker.isOpen(now) && !known.probed) return false
    const breaker = known?.breaker ?? new Breaker()
    const ms = breaker.trip(now, doubling)
    const timeouts = timedOut ? (known?.timeouts ?? 0) + 1 : 0
    // After repeated timeouts, callers fail at once and only a probe can find that the address is back. So keep the probes frequent.
    const probeAtMs = now + (timedOut ? Math.min(ms / 2, ejectionLimits.probeAfterTimeoutMs) : ms / 2)
    this.#unreachable.set(address, { breaker, probeAtMs, probed: false, timeouts })
    return true
  }

  reached(address: string): void {
    this.#unreachable.delete(address)
    this.#full.delete(address)
  }

  /** Records that a connection was refused at a limit. That neither begins nor ends an ejection, so an ejected address is probed again. */
  refused(address: string): void {
    const now = this.#sources.now()
    const breaker = this.#full.get(address) ?? new Breaker()
    this.#full.set(address, breaker)
    if (!breaker.isOpen(now)) breaker.trip(now, afterLimit)
    const known = this.#unreachable.get(address)
    if (known?.probed) this.#unreachable.set(address, { ...known, probeAtMs: now + afterLimit.baseMs, probed: false, timeouts: 0 })
  }

  /**
   * Records a report that the endpoint's sidecar could not reach its application. Returns true if this report ejects the address. `reports`
   * is the number of reports that it takes, because other instances behind a gateway may still work.
   */
  unreached(address: string, reports: number): boolean {
    const now = this.#sources.now()
    let known = this.#unreached.get(address)
    // Start over if the last report is too old to count.
    if (known === undefined || now - known.atMs > 2 * ejectionLimits.longestMs) {
      this.#unreached.set(address, (known = { breaker: new Breaker(), atMs: now }))
    }
    known.atMs = now
    if (!known.breaker.failed(now, Math.min(reports, ejectionLimits.mostReports))) return false
    known.breaker.trip(now, doubling)
    return true
  }

  /**
   * Clears the `app-unreached` record of an address. Call it when the catalog reports the instance as unhealthy: the catalog will also
   * report its recovery.
   */
  down(address: string): void {
    this.#unreached.delete(address)
  }

  /** True if connecting to the endpoint failed and has not succeeded since. Only a new connection shows whether it is back. */
  doubts(endpoint: Endpoint): boolean {
    return this.#unreachable.size > 0 && this.#unreachable.has(addressOf(endpoint))
  }

  /** True if at least one healthy endpoint has no known fault: no failed connect, no unanswered pings and no unreachable application. */
  reaches(endpoints: readonly Endpoint[]): boolean {
    if (this.#unreachable.size === 0 && this.#unreached.size === 0 && this.#silent.size === 0) return true
    const now = this.#sources.now()
    return endpoints.some(endpoint => {
      const address = addressOf(endpoint)
      if (!endpoint.healthy || endpoint.weight === 0 || this.#silent.has(address)) return false
      return !this.doubts(endpoint) && !this.#hasNoApp(address, now)
    })
  }

  /** Records a successful request. */
  answered(endpoint: Endpoint): void {
    if (this.#suspects.size === 0 && this.#unreached.size === 0) return
    const address = addressOf(endpoint)
    this.#unreached.delete(address)
    const suspect = this.#suspects.get(address)
    if (suspect === undefined) return
    suspect.failures = 0
    this.#expire()
    // Forget the endpoint's history once the time since its last ejection reaches `intervalMs` times the number of its ejections.
    const { intervalMs = 0 } = this.#limits ?? {}
    if (!this.#out.has(address) && this.#sources.now() - suspect.untilMs >= suspect.trips * intervalMs) this.#suspects.delete(address)
  }

  /** A request got a 5xx response or was aborted. Returns true if this ejects the endpoint. */
  erred(endpoint: Endpoint): boolean {
    const limits = this.#limits
    if (!limits?.enabled) return false
    const address = addressOf(endpoint)
    let suspect = this.#suspects.get(address)
    if (suspect === undefined) this.#suspects.set(address, (suspect = new Breaker()))
    this.#expire()
    const counts = { ejected: this.#out.size, all: this.#addresses }
    if (!ejectAfterError(suspect, limits, counts, this.#sources.now(), this.#sources.random)) return false
    this.#out.add(address)
    this.#earliestMs = Math.min(this.#earliestMs, suspect.untilMs)
    return true
  }

  /** When the next address is due for a probe; undefined if none is. */
  get nextProbeMs(): number | undefined {
    let next: number | undefined
    for (const { probeAtMs, probed } of this.#unreachable.values())
      if (!probed && (next === undefined || probeAtMs < next)) next = probeAtMs
    return next
  }

  /** Addresses that the caller must probe now, each within `probeMs`. Report the result with `failed` or `reached`. */
  takeProbes(probeMs: number): string[] {
    const now = this.#sources.now()
    const due: string[] = []
    for (const [address, each] of this.#unreachable) {
      if (each.probed || each.probeAtMs > now) continue
      each.probed = true
      each.breaker.hold(now, probeMs)
      due.push(address)
    }
    return due
  }

  /** Picks an endpoint that is not in `tried`. Undefined if none is left, or if connecting to the remaining ones only times out. `probeMs`: connect timeout. */
  pick(picker: Picker, tried: ReadonlySet<string>, probeMs: number, hash?: number): Endpoint | undefined {
    const untried: Skip | undefined = tried.size === 0 ? undefined : endpoint => tried.has(addressOf(endpoint))
    if (!this.hasFaults && this.#full.size === 0) return picker.pick(untried, hash)
    this.#expire()
    const out = this.#panics(picker.size) ? noAddresses : this.#out
    const now = this.#sources.now()
    const isOut: Skip = endpoint => {
      const address = addressOf(endpoint)
      if (tried.has(address) || out.has(address) || this.#silent.has(address) || this.#hasNoApp(address, now)) return true
      return this.#unreachable.get(address)?.breaker.isOpen(now) === true
    }
    const picked = this.#pickWithRoom(picker, isOut, now, hash) ?? picker.pick(isOut, hash)
    if (picked !== undefined) {
      const probed = this.#unreachable.get(addressOf(picked))
      if (probed !== undefined) {
        probed.breaker.hold(now, probeMs)
        probed.probed = true
      }
      return picked
    }
    // All endpoints are ejected. Prefer one that returns errors to one that is unreachable, and try an unreachable one rather than fail.
    const reachable = picker.pick(endpoint => tried.has(addressOf(endpoint)) || this.doubts(endpoint), hash)
    return reachable ?? picker.pick(endpoint => tried.has(addressOf(endpoint)) || this.#swallows(addressOf(endpoint), now), hash)
  }

  /** Picks among the endpoints that have not just refused a connection. Undefined if there is none, or if none has refused one. */
  #pickWithRoom(picker: Picker, isOut: Skip, nowMs: number, hash: number | undefined): Endpoint | undefined {
    if (this.#full.size === 0) return undefined
    for (const [address, { untilMs }] of this.#full) if (nowMs - untilMs > afterLimit.maxMs) this.#full.delete(address)
    return picker.pick(endpoint => isOut(endpoint) || this.#full.get(addressOf(endpoint))?.isOpen(nowMs) === true, hash)
  }

  /** True if connecting to the address timed out repeatedly, and would most likely time out again. */
  #swallows(address: string, nowMs: number): boolean {
    const known = this.#unreachable.get(address)
    return known !== undefined && known.timeouts >= ejectionLimits.mostTimeouts && known.breaker.isOpen(nowMs)
  }

  #hasNoApp(address: string, nowMs: number): boolean {
    return this.#unreached.size > 0 && this.#unreached.get(address)?.breaker.isOpen(nowMs) === true
  }

  #panics(healthy: number): boolean {
    return this.#out.size > 0 && (healthy - this.#out.size) * 100 < (this.#limits?.panicPercent ?? 0) * healthy
  }

  /** Ends ejections whose time is over. */
  #expire(): void {
    if (this.#out.size === 0) return
    const now = this.#sources.now()
    if (now < this.#earliestMs) return
    this.#earliestMs = Infinity
    for (const address of this.#out) {
      const untilMs = this.#suspects.get(address)?.untilMs ?? 0
      if (untilMs <= now) this.#out.delete(address)
      else this.#earliestMs = Math.min(this.#earliestMs, untilMs)
    }
  }
}

const noAddresses: ReadonlySet<string> = new Set()
