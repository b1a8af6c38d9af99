/**
 * Leases in etcd. The process that holds a lease expires it on time: in one transaction it deletes the lease's keys and records the
 * deletions in floors (see `FloorRule`), and then it revokes the lease. If the process exits first, etcd deletes the keys itself. The TTL
 * in etcd is at least two seconds.
 */
import { pause } from '../../../../lib/time/abort.ts'
import type { Clock, Timer } from '../../../../lib/clock.ts'
import { messageOf } from '../../../../lib/errors.ts'
import type { Logger } from '../../../../lib/log.ts'
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import { Floors } from '../floors.ts'
import { floorValue, storeLimits, type FloorRule, type Lease, type Op, type Txn, type TxnResult } from '../store.ts'
import { leaseEnded } from '../txn-limits.ts'
import type { Connection } from './connection.ts'
import { failure, Refusal } from './errors.ts'
import type { Feed, SeenRevision } from './feed.ts'
import type { KeySpace } from './key-space.ts'

export interface LeasesOptions {
  connection: Connection
  keys: KeySpace
  feed: Feed
  clock: Clock
  logger: Logger
  floors: FloorRule | undefined
  write: (txn: Txn) => Promise<TxnResult>
}

interface LiveLease {
  id: bigint
  ttlMs: number
  timer: Timer | undefined
  /** Number of renewals in progress. The lease does not expire during a renewal. */
  renewals: number
  isEnding: boolean
}

const minTtlMs = 2000
/** Extra TTL in etcd, so that this process expires a lease before etcd does. etcd would delete the keys without raising their floors. */
const graceMs = 1000
const answerMs = 2000
const attempts = 4
const retryMs = 250

export class Leases {
  readonly #options: LeasesOptions
  /** Live leases, by the id that callers use. */
  readonly #live = new Map<string, LiveLease>()
  /** Leases that are being revoked. Puts with them are refused here until etcd refuses them itself. */
  readonly #ending = new Set<string>()
  #closed = false

  constructor(options: LeasesOptions) {
    this.#options = options
  }

  async grant(ttlMs: number): Promise<Lease> {
    const ttl = Math.ceil(Math.max(ttlMs + graceMs, minTtlMs) / 1000)
    const { id } = await this.#ask(() => this.#options.connection.call(etcdApi.leaseGrant, { ttl }, answerMs))
    const name = id.toString(16)
    const lease: LiveLease = { id, ttlMs, timer: undefined, renewals: 0, isEnding: false }
    this.#live.set(name, lease)
    this.#arm(name, lease)
    return { id: name, renew: () => this.#renew(name), revoke: () => this.#revoke(name) }
  }

  /** Throws `not-found` if the transaction uses a lease that this process is revoking. */
  check(txn: Txn): void {
    for (const op of txn.ops) if (op.op === 'put' && op.lease !== undefined && this.#ending.has(op.lease)) throw leaseEnded(op.lease)
  }

  /**
   * Raises the floors of records that etcd deleted because the holder of their lease had exited. Every server tries, and the first one
   * succeeds. Until then, only the servers that saw the deletion know the correct index of the responses that included such a record.
   */
  expired({ expired, revision }: SeenRevision): void {
    const { floors: rule, feed, logger } = this.#options
    const floors = new Floors(rule, key => feed.mirror.get(key)?.value)
    for (const { key, value } of expired) floors.note(key, value, undefined)
    for (const key of floors.raised([])) {
      const ops: Op[] = [{ op: 'put', key, value: floorValue }]
      this.#options
        .write({ compare: [{ from: key, to: key, notAfter: revision }], ops })
        .catch((error: unknown) =>
          logger.warn({ floor: key, error: messageOf(error) }, 'failed to raise the index of keys deleted with a lease'),
        )
    }
  }

  close(): void {
    this.#closed = true
    for (const { timer } of this.#live.values()) timer?.cancel()
  }

  async #renew(name: string): Promise<boolean> {
    const lease = this.#live.get(name)
    if (!lease || lease.isEnding) return false
    lease.renewals += 1
    let isAlive = false
    try {
      isAlive = (await this.#ask(() => this.#keepAlive(lease.id))) > 0
    } finally {
      lease.renewals -= 1
      if (isAlive) this.#arm(name, lease)
      // The TTL may have run out during the failed renewal.
      else if (lease.timer === undefined && lease.renewals === 0) this.#end(name)
    }
    if (!isAlive) this.#forget(name)
    return isAlive && !lease.isEnding
  }

  async #keepAlive(id: bigint): Promise<number> {
    const stream = await this.#options.connection.open(etcdApi.leaseKeepAlive, answerMs)
    return new Promise((resolve, reject) => {
      stream.on('data', ({ ttl }: { ttl: number }) => {
        resolve(ttl)
        stream.end()
      })
      stream.on('error', reject)
      stream.write({ id })
    })
  }

  async #revoke(name: string): Promise<void> {
    const lease = this.#live.get(name)
    if (!lease) return
    lease.isEnding = true
    lease.timer?.cancel()
    this.#ending.add(name)
    await this.#deleteAll(lease.id)
    await this.#ask(async () => {
      try {
        await this.#options.connection.call(etcdApi.leaseRevoke, { id: lease.id }, answerMs)
      } catch (error) {
        if (!(error instanceof Refusal && error.isLeaseGone)) throw error
      }
    })
    this.#forget(name)
  }

  /**
   * Deletes the keys of a lease in one transaction, unless there are too many. A record that another server has rewritten meanwhile no
   * longer belongs to the lease.
   */
  async #deleteAll(lease: bigint): Promise<void> {
    const { feed, write } = this.#options
    for (let held = feed.mirror.leasedBy(lease); held.length > 0; held = feed.mirror.leasedBy(lease)) {
      const part = held.slice(0, storeLimits.maxCompares)
      await write({
        compare: part.map(({ key, modRevision }) => ({ key, modRevision })),
        ops: part.map(({ key }): Op => ({ op: 'delete', key })),
      })
    }
  }

  #arm(name: string, lease: LiveLease): void {
    lease.timer?.cancel()
    if (this.#closed || lease.isEnding) return
    lease.timer = this.#options.clock.after(lease.ttlMs, () => {
      lease.timer = undefined
      if (lease.renewals === 0) this.#end(name)
    })
  }

  #end(name: string): void {
    this.#revoke(name).catch((error: unknown) => {
      this.#forget(name)
      this.#options.logger.warn({ error: messageOf(error) }, 'failed to revoke a lease; it will expire')
    })
  }

  #forget(name: string): void {
    this.#live.get(name)?.timer?.cancel()
    this.#live.delete(name)
    this.#ending.delete(name)
  }

  /** Makes an idempotent call, with retries. */
  async #ask<T>(call: () => Promise<T>): Promise<T> {
    for (let tried = 1; ; tried += 1) {
      try {
        return await call()
      } catch (error) {
        if (error instanceof Refusal || tried >= attempts) throw failure(error, this.#options.keys.prefix)
        await pause(this.#options.clock, retryMs)
      }
    }
  }
}
