/** Watches that resume after a gap in the store's history, for callers that do not need the missed events. */
import type { Store, Watch, WatchHandler } from './store.ts'

type Watched = Pick<Store, 'revision' | 'watch'>

/** Watches from the current revision. After a gap in the history, it restarts from the then current revision and calls `onGap`. */
export function keepWatching(store: Watched, prefix: string, onBatch: WatchHandler['onBatch'], onGap?: () => void): Watch {
  const follow = (): Watch =>
    store.watch(prefix, store.revision, {
      onBatch,
      onCompacted: () => {
        watch = follow()
        onGap?.()
      },
    })
  let watch = follow()
  return { close: () => watch.close() }
}

/** A prefix that matches no record. */
const nothing = '\0'

/**
 * Calls `listener` after a full resync of the store. The caller may have missed writes, and after a restore of etcd its own writes may be
 * gone.
 */
export function whenReadAgain(store: Watched, listener: () => void): Watch {
  return keepWatching(store, nothing, () => {}, listener)
}
