/**
 * A store as one of several servers sees it: it hears of the writes of others late, or at once if it asks. It can be cut off. Wraps an embedded store that all of
 * them share.
 */
import { MeshError } from '../../src/lib/errors.ts'
import { StoreLayer } from '../../src/agent/state/store/store-layer.ts'
import type { Entry, Lease, StoreMember, Txn, TxnResult, Watch, WatchHandler } from '../../src/agent/state/store/store.ts'

export class LateStore extends StoreLayer {
  readonly #lateMs: number
  #held: (() => void)[] = []
  #cutAtMs: number | undefined

  constructor(engine: StoreLayer['engine'], { lateMs = 0 } = {}) {
    super(engine)
    this.#lateMs = lateMs
  }

  /** The store does not answer this server, and has not for `sinceMs`. */
  cut(sinceMs = 0): void {
    this.#cutAtMs = performance.now() - sinceMs
  }

  heal(): void {
    this.#cutAtMs = undefined
    this.#deliver()
  }

  override get lagMs(): number {
    return this.#cutAtMs === undefined ? 0 : performance.now() - this.#cutAtMs
  }

  override async catchUp(): Promise<void> {
    await this.#answered()
    this.#deliver()
  }

  /** As an etcd of three. */
  override async members(): Promise<StoreMember[]> {
    await this.#answered()
    return ['a', 'b', 'c'].map(name => ({ name, address: `${name}:2379`, isHealthy: true }))
  }

  override watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    return this.engine.watch(prefix, afterRevision, {
      onBatch: batch => this.#hold(() => handler.onBatch(batch)),
      onCompacted: revision => this.#hold(() => handler.onCompacted(revision)),
    })
  }

  /** Its own writes it sees at once, with all before them. */
  override async txn(txn: Txn): Promise<TxnResult> {
    await this.#answered()
    const result = await this.engine.txn(txn)
    this.#deliver()
    return result
  }

  override async get(key: string): Promise<Entry | undefined> {
    await this.#answered()
    return this.engine.get(key)
  }

  override async lease(ttlMs: number): Promise<Lease> {
    await this.#answered()
    const lease = await this.engine.lease(ttlMs)
    return {
      id: lease.id,
      renew: async () => {
        await this.#answered()
        return lease.renew()
      },
      revoke: async () => {
        await this.#answered()
        await lease.revoke()
      },
    }
  }

  /** The engine is closed by the one that opened it. */
  override close(): Promise<void> {
    return Promise.resolve()
  }

  #answered(): Promise<void> {
    return this.#cutAtMs === undefined
      ? Promise.resolve()
      : Promise.reject(new MeshError('unavailable', 'the shared store does not answer; look at it'))
  }

  #hold(deliver: () => void): void {
    this.#held.push(deliver)
    if (this.#lateMs === 0) this.#deliver()
    else if (this.#held.length === 1) setTimeout(() => this.#deliver(), this.#lateMs).unref()
  }

  #deliver(): void {
    if (this.#cutAtMs !== undefined) return
    for (const each of this.#held.splice(0)) each()
  }
}
