/** Forwards every call to another store. A layer extends this class and overrides the calls that it changes. */
import type { Entry, Lease, Store, StoreMember, Txn, TxnResult, Watch, WatchHandler } from './store.ts'

export class StoreLayer implements Store {
  readonly engine: Store

  constructor(engine: Store) {
    this.engine = engine
  }

  get revision(): number {
    return this.engine.revision
  }

  get lagMs(): number {
    return this.engine.lagMs
  }

  get rollbacks(): number | undefined {
    return this.engine.rollbacks
  }

  get problem(): string | undefined {
    return this.engine.problem
  }

  get(key: string): Promise<Entry | undefined> {
    return this.engine.get(key)
  }

  list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    return this.engine.list(prefix)
  }

  txn(txn: Txn): Promise<TxnResult> {
    return this.engine.txn(txn)
  }

  watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    return this.engine.watch(prefix, afterRevision, handler)
  }

  lease(ttlMs: number): Promise<Lease> {
    return this.engine.lease(ttlMs)
  }

  catchUp(): Promise<void> | undefined {
    return this.engine.catchUp()
  }

  members(): Promise<StoreMember[]> | undefined {
    return this.engine.members?.()
  }

  close(): Promise<void> {
    return this.engine.close()
  }
}
