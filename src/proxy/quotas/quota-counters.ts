/**
 * Counts the use of quotas for all workers of a proxy. A peer's connections may all be at one worker, so a quota is not divided: each worker
 * applies the whole of it, and is charged for the use that the others report. Excess use between two reports is deducted later, so rates hold in the long run.
 */
import { TokenBucket } from '../../lib/time/token-bucket.ts'
import type { Siblings, Terms, UsageReport } from '../sockets/siblings.ts'

/**
 * A worker reports its usage `reportMs` after a change. While calls are active, it repeats the report every `repeatMs`, so that new workers
 * get it. A report expires after `expiryMs`, in case its worker has died.
 */
const times = { reportMs: 5, repeatMs: 1000, expiryMs: 5000 }

/** Unused counters are swept only once there are this many counters. */
const minSweepSize = 64

/** Identifies the counters of a quota. A key holds no state, so it stays valid when its counters are dropped. */
export interface QuotaKey {
  key: string
  terms: Terms
}

/** The key includes the rate and the burst, because workers apply a change of them at different moments. */
export function quotaKeyOf(name: string, perSecond = 0, burst = 0): QuotaKey {
  return { key: `${perSecond} ${burst} ${name}`, terms: [name, perSecond, burst] }
}

/** True if an empty bucket takes longer to refill than a proxy takes to restart. */
export function isSlow([, perSecond, burst]: Terms): boolean {
  return burst > 5 * perSecond
}

/** Prefix of the counters that a hot restart leaves out, because callers open their new connections before they close the old ones. */
export const connectionsPrefix = 'connections of '

interface QuotaUsage {
  terms: Terms
  bucket: TokenBucket | undefined
  spent: number
  active: number
  activeElsewhere: number
}

/** No timer runs while no quota is in use, or if the proxy has no other workers. */
export class QuotaCounters {
  /** Called when this worker takes tokens from a slow bucket. */
  onSlowSpend: (() => void) | undefined
  readonly #siblings: Siblings | undefined
  readonly #usages = new Map<string, QuotaUsage>()
  /** Counters to include in the next usage report to the other workers. */
  readonly #inUse = new Set<QuotaUsage>()
  #sweepSize = minSweepSize
  readonly #reports = new Map<number, { accounts: UsageReport['accounts']; expiry: NodeJS.Timeout }>()
  #timer: NodeJS.Timeout | undefined
  #isChanged = false

  constructor(siblings?: Siblings) {
    this.#siblings = siblings
    if (siblings) siblings.onReport = report => this.receive(report)
  }

  get size(): number {
    return this.#usages.size
  }

  /** The time until the rate allows more. */
  waitMs({ key }: QuotaKey, nowMs: number): number {
    return this.#usages.get(key)?.bucket?.waitMs(nowMs) ?? 0
  }

  isFull({ key }: QuotaKey, maxActive: number | undefined): boolean {
    if (!maxActive) return false
    const usage = this.#usages.get(key)
    return usage !== undefined && usage.active + usage.activeElsewhere >= maxActive
  }

  spend(quotaKey: QuotaKey, amount: number, nowMs: number): void {
    const usage = this.#usageOf(quotaKey)
    usage.bucket?.charge(nowMs, amount)
    usage.spent += amount
    if (isSlow(usage.terms)) this.onSlowSpend?.()
    this.#changed(usage)
  }

  addActive(quotaKey: QuotaKey, count: number): void {
    const usage = this.#usageOf(quotaKey)
    usage.active += count
    this.#changed(usage)
  }

  #usageOf({ key, terms }: QuotaKey): QuotaUsage {
    let usage = this.#usages.get(key)
    if (usage !== undefined) return usage
    if (this.#usages.size >= this.#sweepSize) this.#sweep()
    const [, perSecond, burst] = terms
    usage = { terms, bucket: perSecond > 0 ? new TokenBucket(burst, perSecond) : undefined, spent: 0, active: 0, activeElsewhere: 0 }
    this.#usages.set(key, usage)
    return usage
  }

  /** Drops the counters that are back in their initial state, such as those of limits that have changed. */
  #sweep(): void {
    const nowMs = performance.now()
    for (const [key, { active, activeElsewhere, bucket }] of this.#usages)
      if (active + activeElsewhere === 0 && (bucket?.isFull(nowMs) ?? true)) this.#usages.delete(key)
    this.#sweepSize = Math.max(minSweepSize, 2 * this.#usages.size)
  }

  #changed(usage: QuotaUsage): void {
    if (this.#siblings === undefined) return
    this.#inUse.add(usage)
    if (this.#isChanged) return
    this.#isChanged = true
    this.#reportAfter(times.reportMs)
  }

  #reportAfter(ms: number): void {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#report(), ms).unref()
  }

  #report(): void {
    this.#isChanged = false
    const accounts: UsageReport['accounts'] = []
    for (const usage of this.#inUse) {
      if (usage.spent + usage.active > 0) accounts.push([usage.terms, usage.spent, usage.active])
      usage.spent = 0
      if (usage.active === 0) this.#inUse.delete(usage)
    }
    this.#siblings!.send({ pid: process.pid, accounts })
    if (this.#inUse.size > 0) this.#reportAfter(times.repeatMs)
  }

  /** Returns the counters that the new process of a hot restart must start from. */
  state(): Required<Pick<UsageReport, 'accounts' | 'tokens'>> {
    const nowMs = performance.now()
    const all = [...this.#usages.values()].filter(({ terms }) => !terms[0].startsWith(connectionsPrefix))
    return {
      accounts: all.filter(({ active }) => active > 0).map(({ terms, active }) => [terms, 0, active]),
      // A debt is left out, or a paced transfer in the old process would starve those in the new one.
      tokens: all
        .filter(({ bucket }) => bucket?.isFull(nowMs) === false)
        .map(each => [each.terms, Math.max(0, each.bucket!.tokens(nowMs))]),
    }
  }

  receive({ pid, accounts, tokens = [] }: UsageReport, expiryMs = times.expiryMs): void {
    const nowMs = performance.now()
    for (const [terms, left] of tokens) {
      const { bucket } = this.#usageOf(quotaKeyOf(...terms))
      bucket?.charge(nowMs, Math.max(0, bucket.tokens(nowMs) - left))
    }
    this.#forget(pid)
    for (const [terms, spent, active] of accounts) {
      const usage = this.#usageOf(quotaKeyOf(...terms))
      usage.bucket?.charge(nowMs, spent)
      usage.activeElsewhere += active
    }
    if (accounts.every(([, , active]) => active === 0)) return
    this.#reports.set(pid, { accounts, expiry: setTimeout(() => this.#forget(pid), expiryMs).unref() })
  }

  #forget(pid: number): void {
    const report = this.#reports.get(pid)
    this.#reports.delete(pid)
    clearTimeout(report?.expiry)
    for (const [terms, , active] of report?.accounts ?? []) this.#usageOf(quotaKeyOf(...terms)).activeElsewhere -= active
  }
}
