/**
 * LeaderElection of the cluster's data is done by one server at a time: the imports of peers and their peerings, the ends of sessions, tokens and lost nodes,
 * and new roots of the CA. A key with a lease names that server, and each transaction of `store` compares it. So a server that was replaced
 * without noticing writes nothing any more. It counts its own lease from before it asked for it, so it also knows without asking when
 * another server may have been elected.
 */
import type { Clock, Timer } from '../../lib/clock.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { sleepAware } from '../lib/sleep-aware-clock.ts'
import { endLease } from './end-lease.ts'
import { keepWatching } from './keep-watching.ts'
import { StoreLayer } from './store-layer.ts'
import type { Compare, Lease, Store, Txn, TxnResult, Watch, WatchBatch } from './store.ts'

export interface LeaderElectionOptions {
  store: Store
  /** The key of the election. */
  key: string
  /** The id of this server. */
  server: string
  /**
   * No other process can have the store open: the election of one that ended counts no longer, and the lease is renewed seldom. Otherwise a server
   * waits until the lease of the former one has ended.
   */
  isAlone: boolean
  clock: Clock
  logger: Logger
}

/** The time from one election to the next. Work that was begun in a term writes nothing once it is over, even if this server is elected again. */
export interface Term {
  /** False once another server may have been elected, even if this process has not heard of it. */
  readonly holds: boolean
  /** The revision of the election, so higher for later terms; 0 for the only server of a store. */
  readonly number: number
  readonly store: Store
}

/** How long a server that ended without a word counts as alive. A pause of its process may last as long. */
export const sharedLeaseMs = 6000
const leaseMs = { alone: 24 * 3_600_000, shared: sharedLeaseMs } as const
const retryMs = 1000

export class LeaderElection {
  /** For the leader's writes. They fail with `unavailable` while another server is elected. */
  readonly store: Store
  readonly #options: LeaderElectionOptions
  readonly #leaseMs: number
  readonly #clock: Clock
  #lease: Lease | undefined
  #renewedAtMs = 0
  /** The election as this server won it. */
  #fence: Compare | undefined
  #term: Term | undefined
  #watch: Watch | undefined
  readonly #listeners = new Set<() => void>()
  #electing: Promise<void> | undefined
  #timer: Timer | undefined
  #closed = false

  constructor(options: LeaderElectionOptions) {
    this.#options = options
    this.#clock = sleepAware(options.clock)
    this.#leaseMs = options.isAlone ? leaseMs.alone : leaseMs.shared
    this.store = new FencedStore(options.store, this)
  }

  /** Resolves after the first attempt to be elected. */
  start(): Promise<void> {
    const { store, key, isAlone } = this.#options
    if (!isAlone) {
      const onBatch = ({ events }: WatchBatch) => {
        // The elected server has ended: do not wait for the next attempt.
        if (events.some(event => event.key === key && event.value === null)) void this.#elect()
      }
      this.#watch ??= keepWatching(store, key, onBatch, () => void this.#elect())
    }
    return this.#elect()
  }

  /** The condition that this server is the elected one; undefined while it is not. */
  get fence(): Compare | undefined {
    return this.#isCurrent() ? this.#fence : undefined
  }

  /** Undefined while this server is not the elected one. The only server of a store has one term, which a restore does not end. */
  get term(): Term | undefined {
    return this.#term
  }

  /** Ends the present term, whichever server has it, and begins one of this server: after a restore, all work begins anew with the restored data. */
  async seize(): Promise<void> {
    await this.#electing
    const { store, key } = this.#options
    while (!this.#closed && !(await this.#campaign((await store.get(key))?.modRevision ?? 0))) {
      // Another server was elected at the same time.
    }
  }

  /** Called when this server was elected, or is it no longer. */
  onChange(listener: () => void): void {
    this.#listeners.add(listener)
  }

  /** Called after a refused transaction. True if the election was the reason, and was won again since. */
  async wasLost(fence: Compare): Promise<boolean> {
    const entry = await this.#options.store.get(fence.key)
    if (entry?.modRevision === fence.modRevision) return false
    if (this.#fence === fence) this.#won(undefined)
    await this.#elect()
    return true
  }

  /** Another server may take over at once, while this one is still closing the rest. */
  async resign(): Promise<void> {
    if (!this.#options.isAlone) await this.close()
  }

  async close(): Promise<void> {
    this.#closed = true
    this.#timer?.cancel()
    this.#watch?.close()
    this.#listeners.clear()
    await endLease(this.#electing, () => this.#lease)
    this.#fence = undefined
    this.#term = undefined
  }

  #elect(): Promise<void> {
    this.#electing ??= this.#tryElection()
      .catch((error: unknown) => this.#options.logger.warn({ error: messageOf(error) }, 'the leader election failed; trying again'))
      .finally(() => {
        this.#electing = undefined
        this.#plan()
      })
    return this.#electing
  }

  async #tryElection(): Promise<void> {
    if (this.#fence || this.#closed) return
    const { store, key, server, isAlone } = this.#options
    const entry = await store.get(key)
    // The data directory of this server is locked, so a former process of it has ended.
    if (entry && !isAlone && serverIn(entry.value) !== server) return
    await this.#campaign(entry?.modRevision ?? 0)
  }

  /** Wins if the key of the election still has this revision. */
  async #campaign(modRevision: number): Promise<boolean> {
    const { store, key, server } = this.#options
    this.#renewedAtMs = this.#clock.monotonicMs()
    const lease = await store.lease(this.#leaseMs)
    const { ok, revision } = await store.txn({
      compare: [{ key, modRevision }],
      ops: [{ op: 'put', key, value: Buffer.from(JSON.stringify({ server })), lease: lease.id }],
    })
    if (ok) {
      this.#lease = lease
      this.#won({ key, modRevision: revision })
    } else await lease.revoke()
    return ok
  }

  #won(fence: Compare | undefined): void {
    this.#fence = fence
    if (this.#options.isAlone) this.#term ??= { holds: true, number: 0, store: this.store }
    else this.#term = fence && this.#newTerm(fence)
    for (const listener of this.#listeners) listener()
  }

  #newTerm(fence: Compare): Term {
    const { store } = this.#options
    const holds = () => this.#fence === fence && this.#isCurrent()
    return {
      get holds() {
        return holds()
      },
      number: fence.modRevision,
      store: new StoreOfTerm(store, { fence, holds, wasLost: () => this.wasLost(fence) }),
    }
  }

  /** False once the lease may have ended. */
  #isCurrent(): boolean {
    return this.#options.isAlone || this.#clock.monotonicMs() - this.#renewedAtMs < this.#leaseMs
  }

  #plan(): void {
    this.#timer?.cancel()
    if (this.#closed) return
    this.#timer = this.#options.clock.after(this.#fence ? this.#leaseMs / 3 : retryMs, () => void this.#renew())
  }

  async #renew(): Promise<void> {
    const askedAtMs = this.#clock.monotonicMs()
    try {
      const fence = this.#fence
      // After a restore, another server leads although this lease has not ended.
      if (fence && !(await this.#lease!.renew())) this.#won(undefined)
      else if (fence) await this.wasLost(fence)
      this.#renewedAtMs = askedAtMs
    } catch (error) {
      this.#options.logger.warn({ error: messageOf(error) }, 'the lease of the leader was not renewed; trying again')
      if (this.#fence && !this.#isCurrent()) this.#won(undefined)
    }
    await this.#elect()
  }
}

function serverIn(value: Uint8Array): unknown {
  return (JSON.parse(Buffer.from(value).toString()) as { server?: unknown }).server
}

function notElected(): MeshError {
  return new MeshError('unavailable', 'another server is the leader; this one is a follower')
}

/** Refuses each transaction after the term has ended. */
class StoreOfTerm extends StoreLayer {
  readonly #term: { fence: Compare; holds: () => boolean; wasLost: () => Promise<boolean> }

  constructor(engine: Store, term: { fence: Compare; holds: () => boolean; wasLost: () => Promise<boolean> }) {
    super(engine)
    this.#term = term
  }

  override async txn(txn: Txn): Promise<TxnResult> {
    const { fence, holds, wasLost } = this.#term
    if (!holds()) throw notElected()
    const result = await this.engine.txn({ ...txn, compare: [...(txn.compare ?? []), fence] })
    if (!result.ok && (await wasLost())) throw notElected()
    return result
  }
}

/** Adds the condition of the election to each transaction. */
class FencedStore extends StoreLayer {
  readonly #leadership: LeaderElection

  constructor(engine: Store, leadership: LeaderElection) {
    super(engine)
    this.#leadership = leadership
  }

  override async txn(txn: Txn): Promise<TxnResult> {
    const { fence } = this.#leadership
    if (!fence) throw notElected()
    const result = await this.engine.txn({ ...txn, compare: [...(txn.compare ?? []), fence] })
    // The callers know only of their own conditions.
    return result.ok || !(await this.#leadership.wasLost(fence)) ? result : this.txn(txn)
  }
}
