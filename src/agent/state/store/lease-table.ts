/**
 * Leases of the embedded engine: their records, the keys attached to them, and their timers. A lease ends one time-to-live after its last
 * renewal, never during a renewal, and all its keys are deleted in the same transaction.
 */
import { randomBytes } from 'node:crypto'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Group } from './embedded.ts'
import { keysUnder, type Environment } from './lmdb-environment.ts'
import { leasedKey } from './record.ts'
import type { Lease } from './store.ts'

interface LeaseRecord {
  ttlMs: number
  /** When the lease expires, in wall-clock ms. Used only after a restart, which resets the monotonic clock. */
  endsAtMs: number
}

interface LiveLease {
  ttlMs: number
  /** When the lease expires, in monotonic ms. */
  endsAt: number
  /** Number of renewals in progress. */
  renewals: number
  timer: Timer | undefined
}

/** The write path of the engine. */
interface Writer {
  submit<T>(run: (group: Group) => T, committed?: (value: T) => void): Promise<T>
  /** Deletes keys within a group, as its next revision. */
  deleteAll(keys: readonly Buffer[], group: Group): void
}

const nothing = Buffer.from([0])

export class LeaseTable {
  readonly #environment: Environment
  readonly #clock: Clock
  readonly #logger: Logger
  readonly #writer: Writer
  readonly #live = new Map<string, LiveLease>()
  #closed = false

  /** After a restart, each lease keeps its remaining time by the wall clock, but at most its time-to-live. */
  constructor(environment: Environment, clock: Clock, logger: Logger, writer: Writer) {
    this.#environment = environment
    this.#clock = clock
    this.#logger = logger
    this.#writer = writer
    for (const { key, value } of environment.leases.getRange({})) {
      const { ttlMs, endsAtMs } = JSON.parse(value.toString()) as LeaseRecord
      const leftMs = Math.min(ttlMs, Math.max(0, endsAtMs - clock.nowMs()))
      this.#arm(key.toString(), { ttlMs, endsAt: clock.monotonicMs() + leftMs, renewals: 0, timer: undefined })
    }
  }

  async grant(ttlMs: number): Promise<Lease> {
    const id = randomBytes(8).toString('hex')
    await this.#writer.submit(
      () => this.#write(id, ttlMs),
      () => this.#arm(id, { ttlMs, endsAt: this.#clock.monotonicMs() + ttlMs, renewals: 0, timer: undefined }),
    )
    return { id, renew: () => this.#renew(id), revoke: () => this.#revoke(id) }
  }

  close(): void {
    this.#closed = true
    for (const lease of this.#live.values()) lease.timer?.cancel()
  }

  // The caller must be within a group commit.

  has(id: string): boolean {
    return id !== '' && this.#environment.leases.get(Buffer.from(id)) !== undefined
  }

  /** Moves a key from lease `before` to `lease`; '' means none. */
  hang(key: Buffer, before: string, lease: string): void {
    const { rows } = this.#environment
    if (before !== '' && before !== lease) rows.set('leased', leasedKey(before, key), undefined)
    if (lease !== '') rows.set('leased', leasedKey(lease, key), nothing)
  }

  async #renew(id: string): Promise<boolean> {
    const lease = this.#live.get(id)
    if (!lease) return false
    // The lease cannot end until this renewal is answered.
    lease.renewals += 1
    try {
      const renewed = await this.#writer.submit(() => this.has(id) && this.#write(id, lease.ttlMs))
      if (renewed) lease.endsAt = this.#clock.monotonicMs() + lease.ttlMs
      return renewed
    } finally {
      lease.renewals -= 1
      if (this.#live.get(id) === lease && !this.#closed) this.#arm(id, lease)
    }
  }

  async #revoke(id: string): Promise<void> {
    await this.#writer.submit(
      group => this.#end(id, group),
      () => this.#forget(id),
    )
  }

  /** Ends the lease if it is due. A renewal in progress prevents that, and restarts the timer when it completes. */
  async #expire(id: string): Promise<void> {
    const lease = this.#live.get(id)
    if (!lease || this.#closed) return
    const due = (): boolean => lease.renewals === 0 && lease.endsAt <= this.#clock.monotonicMs()
    const ended = due() && (await this.#writer.submit(group => due() && this.#end(id, group)))
    if (ended) this.#forget(id)
    else if (lease.renewals === 0) this.#arm(id, lease)
  }

  #arm(id: string, lease: LiveLease): void {
    lease.timer?.cancel()
    lease.timer = this.#clock.after(Math.max(0, lease.endsAt - this.#clock.monotonicMs()), () => {
      this.#expire(id).catch((error: unknown) => {
        this.#logger.error({ lease: id, error: messageOf(error) }, 'revoking a lease failed; retrying')
        lease.endsAt = this.#clock.monotonicMs() + 1000
        if (!this.#closed) this.#arm(id, lease)
      })
    })
    this.#live.set(id, lease)
  }

  #forget(id: string): void {
    this.#live.get(id)?.timer?.cancel()
    this.#live.delete(id)
  }

  #write(id: string, ttlMs: number): true {
    const record: LeaseRecord = { ttlMs, endsAtMs: this.#clock.nowMs() + ttlMs }
    this.#environment.rows.set('leases', Buffer.from(id), Buffer.from(JSON.stringify(record)))
    return true
  }

  #end(id: string, group: Group): true {
    const prefix = leasedKey(id, Buffer.alloc(0))
    this.#writer.deleteAll(
      keysUnder(this.#environment.leased, prefix).map(key => key.subarray(prefix.length)),
      group,
    )
    this.#environment.rows.set('leases', Buffer.from(id), undefined)
    return true
  }
}
