/**
 * Counts the use of quotas for all workers of a proxy. A peer's connections may all be at one worker, so a quota is not divided: each worker
 * applies the whole of it, and is charged what the others report. What passes between two reports becomes a debt, so rates hold in the long run.
 */
import { TokenBucket } from '../../lib/token-bucket.ts'

type Terms = [name: string, perSecond: number, burst: number]

export interface UsageReport {
  pid: number
  /** `spent` since the last report. */
  accounts: [terms: Terms, spent: number, active: number][]
}

/** The channel to the other workers. */
export interface Siblings {
  send(report: UsageReport): void
  onReport?: (report: UsageReport) => void
}

/** While anything is active, a report is repeated for new workers. That of a worker which has died expires. */
const times = { reportMs: 5, repeatMs: 1000, expiryMs: 5000 }

/** Below this number, settled balances are not worth a scan. */
const minSweepSize = 64

/** Holds no state, so it stays valid when the ledger drops its balance. */
export interface Account {
  key: string
  terms: Terms
}

/** Each rate has its own account, because workers apply a change at different moments. */
export function accountOf(name: string, perSecond = 0, burst = 0): Account {
  return { key: `${perSecond} ${burst} ${name}`, terms: [name, perSecond, burst] }
}

interface Balance {
  terms: Terms
  bucket: TokenBucket | undefined
  spent: number
  active: number
  activeElsewhere: number
}

/** Has no timer while nothing is in use, and none at all without siblings. */
export class Ledger {
  readonly #siblings: Siblings | undefined
  readonly #balances = new Map<string, Balance>()
  /** Those of the next report. */
  readonly #inUse = new Set<Balance>()
  #sweepSize = minSweepSize
  readonly #reports = new Map<number, { accounts: UsageReport['accounts']; expiry: NodeJS.Timeout }>()
  #timer: NodeJS.Timeout | undefined
  #isChanged = false

  constructor(siblings?: Siblings) {
    this.#siblings = siblings
    if (siblings) siblings.onReport = report => this.#receive(report)
  }

  get size(): number {
    return this.#balances.size
  }

  /** The time until the rate allows more. */
  waitMs({ key }: Account, nowMs: number): number {
    return this.#balances.get(key)?.bucket?.waitMs(nowMs) ?? 0
  }

  isFull({ key }: Account, maxActive: number | undefined): boolean {
    if (!maxActive) return false
    const balance = this.#balances.get(key)
    return balance !== undefined && balance.active + balance.activeElsewhere >= maxActive
  }

  spend(account: Account, amount: number, nowMs: number): void {
    const balance = this.#balanceOf(account)
    balance.bucket?.charge(nowMs, amount)
    balance.spent += amount
    this.#changed(balance)
  }

  addActive(account: Account, count: number): void {
    const balance = this.#balanceOf(account)
    balance.active += count
    this.#changed(balance)
  }

  #balanceOf({ key, terms }: Account): Balance {
    let balance = this.#balances.get(key)
    if (balance !== undefined) return balance
    if (this.#balances.size >= this.#sweepSize) this.#sweep()
    const [, perSecond, burst] = terms
    balance = { terms, bucket: perSecond > 0 ? new TokenBucket(burst, perSecond) : undefined, spent: 0, active: 0, activeElsewhere: 0 }
    this.#balances.set(key, balance)
    return balance
  }

  /** Drops the balances that equal new ones, such as those of former limits. */
  #sweep(): void {
    const nowMs = performance.now()
    for (const [key, { active, activeElsewhere, bucket }] of this.#balances)
      if (active + activeElsewhere === 0 && (bucket?.isFull(nowMs) ?? true)) this.#balances.delete(key)
    this.#sweepSize = Math.max(minSweepSize, 2 * this.#balances.size)
  }

  #changed(balance: Balance): void {
    if (this.#siblings === undefined) return
    this.#inUse.add(balance)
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
    for (const balance of this.#inUse) {
      if (balance.spent + balance.active > 0) accounts.push([balance.terms, balance.spent, balance.active])
      balance.spent = 0
      if (balance.active === 0) this.#inUse.delete(balance)
    }
    this.#siblings!.send({ pid: process.pid, accounts })
    if (this.#inUse.size > 0) this.#reportAfter(times.repeatMs)
  }

  #receive({ pid, accounts }: UsageReport): void {
    this.#forget(pid)
    for (const [terms, spent, active] of accounts) {
      const balance = this.#balanceOf(accountOf(...terms))
      balance.bucket?.charge(performance.now(), spent)
      balance.activeElsewhere += active
    }
    if (accounts.every(([, , active]) => active === 0)) return
    this.#reports.set(pid, { accounts, expiry: setTimeout(() => this.#forget(pid), times.expiryMs).unref() })
  }

  #forget(pid: number): void {
    const report = this.#reports.get(pid)
    this.#reports.delete(pid)
    clearTimeout(report?.expiry)
    for (const [terms, , active] of report?.accounts ?? []) this.#balanceOf(accountOf(...terms)).activeElsewhere -= active
  }
}
