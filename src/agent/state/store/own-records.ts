/**
 * In a shared store, each server has its own records: the services and checks that its agent runs. They are stored under `own/SERVER/`.
 * This layer shows a server its own records without that prefix, so that their keys begin with `local`, and hides the records of the other
 * servers from a list of the whole store.
 */
import { filterInSlices } from '../../../lib/time/slices.ts'
import { StoreLayer } from './store-layer.ts'
import type { Compare, CompareRange, Entry, Op, Store, Txn, TxnResult, Watch, WatchEvent, WatchHandler } from './store.ts'
import { spanOf } from './watch-hub.ts'

const ownKeys = 'local'
export const everyServer = 'own/'

/** Removes the prefix `own/SERVER/` from a stored key, if it has one. */
export function ownerKeyOf(key: string): string {
  return key.startsWith(everyServer) ? key.slice(key.indexOf('/', everyServer.length) + 1) : key
}

export class OwnRecords extends StoreLayer {
  readonly #prefix: string

  /** `server` is the id in the server's data directory. */
  constructor(engine: Store, server: string) {
    super(engine)
    this.#prefix = `${everyServer}${server}/`
  }

  override async get(key: string): Promise<Entry | undefined> {
    const entry = await this.engine.get(this.#stored(key))
    return entry && { ...entry, key }
  }

  override async list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    if (prefix.startsWith(ownKeys)) {
      const { entries, revision } = await this.engine.list(this.#stored(prefix))
      return { entries: entries.map(entry => this.#seen(entry)), revision }
    }
    const { entries, revision } = await this.engine.list(prefix)
    if (prefix !== '') return { entries, revision }
    const own = (await filterInSlices(entries, ({ key }) => key.startsWith(this.#prefix))).map(entry => this.#seen(entry))
    const shared = await filterInSlices(entries, ({ key }) => !key.startsWith(everyServer))
    const at = shared.findIndex(({ key }) => key > ownKeys)
    return { entries: at < 0 ? [...shared, ...own] : [...shared.slice(0, at), ...own, ...shared.slice(at)], revision }
  }

  override txn(txn: Txn): Promise<TxnResult> {
    const compare = txn.compare?.map((each): Compare | CompareRange =>
      'from' in each ? { ...each, from: this.#stored(each.from), to: this.#stored(each.to) } : { ...each, key: this.#stored(each.key) },
    )
    const ops = txn.ops.map((op): Op =>
      op.op === 'delete-prefix' ? { ...op, prefix: this.#stored(op.prefix) } : { ...op, key: this.#stored(op.key) },
    )
    return this.engine.txn({ ...txn, ...(compare && { compare }), ops })
  }

  override watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    if (prefix !== '' && !prefix.startsWith(ownKeys)) return this.engine.watch(prefix, afterRevision, handler)
    return this.engine.watch(this.#stored(prefix), afterRevision, {
      onBatch: ({ revision, events, deletedPrefixes }) => {
        const shared = deletedPrefixes?.filter(each => ![everyServer, ownKeys].some(own => each.startsWith(own) || own.startsWith(each)))
        // Deliver the batch even if it has no events left: a reader may wait for this revision.
        handler.onBatch({ revision, events: this.#seenEvents(events), ...(shared && { deletedPrefixes: shared }) })
      },
      onCompacted: revision => handler.onCompacted(revision),
    })
  }

  /** Renames this server's events and drops those of other servers, preserving the key order. */
  #seenEvents(events: WatchEvent[]): WatchEvent[] {
    const [start, end] = spanOf(events, everyServer)
    if (start === end) return events
    const own = events.slice(...spanOf(events, this.#prefix)).map(event => this.#seen(event))
    const [, at] = spanOf(events, ownKeys)
    return events.slice(0, at).concat(own, events.slice(at, start), events.slice(end))
  }

  #stored(key: string): string {
    return key.startsWith(ownKeys) ? `${this.#prefix}${key}` : key
  }

  #seen<T extends { key: string }>(entry: T): T {
    return { ...entry, key: entry.key.slice(this.#prefix.length) }
  }
}
