/**
 * The store that several simulated servers share, as one of them sees it: answers and news take time, and none come while the server is cut off from it. What
 * a server has written it sees before the answer, as `Store` demands.
 */
import { MeshError } from '../../../../../src/lib/errors.ts'
import { StoreLayer } from '../../../../../src/agent/state/store/store-layer.ts'
import type { Entry, Lease, Store, Txn, TxnResult, Watch, WatchHandler } from '../../../../../src/agent/state/store/store.ts'
import type { Dice } from './dice.ts'
import type { ProcessClock } from './timeline.ts'

/** A call that gets no answer fails after this time. What it asked for may have been done. */
const patienceMs = 2000

export class ServerStore extends StoreLayer {
  readonly #clock: ProcessClock
  readonly #dice: Dice
  /** News on the way, oldest first. */
  readonly #news: { revision: number; tell: () => void }[] = []
  #seen: number
  #isCut = false
  #onHealed: (() => void)[] = []

  constructor(engine: Store, clock: ProcessClock, dice: Dice) {
    super(engine)
    this.#clock = clock
    this.#dice = dice
    this.#seen = engine.revision
  }

  override get revision(): number {
    return this.#seen
  }

  cut(isCut: boolean): void {
    this.#isCut = isCut
    if (isCut) return
    for (const each of this.#onHealed.splice(0)) this.#clock.run(each)
    this.#clock.run(() => this.#tell(Infinity))
  }

  override get(key: string): Promise<Entry | undefined> {
    return this.#ask(() => this.engine.get(key))
  }

  override list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    return this.#ask(() => this.engine.list(prefix))
  }

  override txn({ early: _early, ...txn }: Txn): Promise<TxnResult> {
    return this.#ask(async () => {
      const result = await this.engine.txn(txn)
      return { ...result, tell: () => this.#tell(result.revision) }
    }).then(({ tell, ...result }) => {
      tell()
      return result
    })
  }

  override async lease(ttlMs: number): Promise<Lease> {
    const lease = await this.#ask(() => this.engine.lease(ttlMs))
    return { id: lease.id, renew: () => this.#ask(() => lease.renew()), revoke: () => this.#ask(() => lease.revoke()) }
  }

  override watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    let isOpen = true
    const hold = (revision: number, tell: () => void) => {
      this.#news.push({ revision, tell: () => isOpen && tell() })
      this.#clock.after(this.#delayMs(), () => this.#tell(revision))
    }
    const watch = this.engine.watch(prefix, afterRevision, {
      onBatch: batch => hold(batch.revision, () => handler.onBatch(batch)),
      onCompacted: revision => hold(revision, () => handler.onCompacted(revision)),
    })
    return {
      close: () => {
        isOpen = false
        watch.close()
      },
    }
  }

  /** The shared one goes on. */
  override close(): Promise<void> {
    return Promise.resolve()
  }

  /** Delivers all news up to a revision. */
  #tell(revision: number): void {
    while (!this.#isCut && this.#news[0] && this.#news[0].revision <= revision) {
      const next = this.#news.shift()!
      this.#seen = Math.max(this.#seen, next.revision)
      next.tell()
    }
    if (!this.#isCut && revision !== Infinity) this.#seen = Math.max(this.#seen, revision)
  }

  #delayMs(): number {
    return this.#dice.chance(0.05) ? this.#dice.between(50, 500) : this.#dice.between(0.2, 3)
  }

  #ask<T>(call: () => Promise<T>): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      const timer = this.#clock.after(patienceMs, () => reject(new MeshError('unavailable', 'the shared store does not answer')))
      const passes = (next: () => void) => {
        if (this.#isCut) this.#onHealed.push(next)
        else this.#clock.after(this.#delayMs(), () => (this.#isCut ? this.#onHealed.push(next) : next()))
      }
      const answer = (give: () => void) =>
        passes(() => {
          timer.cancel()
          give()
        })
      passes(() =>
        call().then(
          value => answer(() => resolve(value)),
          (error: Error) => answer(() => reject(error)),
        ),
      )
    })
  }
}
