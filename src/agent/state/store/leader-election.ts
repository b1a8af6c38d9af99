/**
 * Elects the leader, the one server that maintains the cluster's data: peerings and their imports, the expiry of sessions, tokens and lost
 * nodes, and new roots of the CA.
 *
 * A key with a lease holds the leader's id, and each transaction of `store` is conditional on that key. So a leader that was replaced
 * without noticing can no longer write. The leader counts its lease from the moment before it requested the lease, so it also knows,
 * without asking the store, when another server may have been elected.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { sleepAware } from '../../lib/sleep-aware-clock.ts'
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
   * True if no other process can have the store open. The election of a previous process is then ignored, and the lease is rarely renewed.
   * Otherwise a server waits until the lease of the former leader has expired.
   */
  isAlone: boolean
  clock: Clock
  logger: Logger
}

/**
 * The time from one election to the next. Work that began in a term can no longer write once the term is over, even if this server is
 * re-elected.
 */
export interface Term {
  /** False once another server may have been elected, even if this process has not seen that yet. */
  readonly holds: boolean
  /** The revision of the election, which is higher for later terms; 0 for the only server of a store. */
  readonly number: number
  readonly store: Store
}

/** How long a server that crashed still counts as alive. This is also the longest process pause that a server survives. */
export const sharedLeaseMs = 6000
const leaseMs = { alone: 24 * 3_600_000, shared: sharedLeaseMs } as const
const retryMs = 1000

export class LeaderElection {
  /** The store for the leader's writes. They fail with `unavailable` while this server is not the leader. */
  readonly store: Store
  readonly #options: LeaderElectionOptions
  readonly #leaseMs: number
  readonly #clock: Clock
  #lease: Lease | undefined
  #renewedAtMs = 0
  /** The comparison that holds as long as the election key has the revision that this server wrote. */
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
        // The leader's key is gone: campaign now instead of at the next attempt.
        if (events.some(event => event.key === key && event.value === null)) void this.#elect()
      }
      this.#watch ??= keepWatching(store, key, onBatch, () => void this.#elect())
    }
    return this.#elect()
  }

  /** The transaction condition that this server is the leader; undefined while it is not. */
  get fence(): Compare | undefined {
    return this.#isCurrent() ? this.#fence : undefined
  }

  /**
   * The current term; undefined while this server is not the leader. The only server of a store has one term, which a restore does not end.
   */
  get term(): Term | undefined {
    return this.#term
  }

  /**
   * Ends the current term, whichever server leads, and makes this server the leader. A restore uses this to restart all the leader's work
   * on the restored data.
   */
  async seize(): Promise<void> {
    await this.#electing
    const { store, key } = this.#options
    while (!this.#closed && !(await this.#campaign((await store.get(key))?.modRevision ?? 0))) {
      // Another server was elected at the same time.
    }
  }

  /** Calls `listener` when this server gains or loses the leadership. */
  onChange(listener: () => void): void {
    this.#listeners.add(listener)
  }

  /**
   * Call this after a failed transaction. Returns false if the election key still has the revision in `fence`. Otherwise this server
   * campaigns again, and the result is true.
   */
  async wasLost(fence: Compare): Promise<boolean> {
    const entry = await this.#options.store.get(fence.key)
    if (entry?.modRevision === fence.modRevision) return false
    if (this.#fence === fence) this.#won(undefined)
    await this.#elect()
    return true
  }

  /** Gives up the leadership early in a shutdown, so that another server can take over at once. */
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
    // If the key names this server, a previous process of this server wrote it. That process has exited, because this one has locked the
    // data directory, so its lease can be ignored.
    if (entry && !isAlone && serverIn(entry.value) !== server) return
    await this.#campaign(entry?.modRevision ?? 0)
  }

  /** Tries to become the leader. Succeeds if the election key still has this revision. */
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

  /** False once the lease may have expired. */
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
      // After a restore, another server may lead although this lease has not expired, so check the election key, too.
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
    // Callers handle only failures of their own conditions, so retry if the condition of the election failed.
    return result.ok || !(await this.#leadership.wasLost(fence)) ? result : this.txn(txn)
  }
}
