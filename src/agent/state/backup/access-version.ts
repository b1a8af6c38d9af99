/** Follows the writes that the next backup must not wait an hour for, such as a peering's new secret, a revoked token or a joined host. */
import { keyInPartition } from '../store/partition-store.ts'
import { type Store, type Watch, floorPrefix } from '../store/store.ts'

/** Records that running programs write all the time, or that a backup writes itself. Any other record counts, and so does a new kind. */
const routinePrefixes = [
  'audit/',
  'ca/ledger',
  'check/',
  'cluster/latest-backup',
  'cluster/partial-backup',
  'drain/',
  'holder/',
  'imported',
  'kv/',
  'local/',
  'lock-delay/',
  'notified/',
  'notify-pending/',
  'observed/',
  'open-restriction/',
  'pod/',
  'proxy-sightings/',
  'session',
  'stop/',
  floorPrefix,
]

function isRoutine({ key }: { key: string }): boolean {
  const own = keyInPartition(key)
  return routinePrefixes.some(prefix => own.startsWith(prefix))
}

/** `read` returns a text that changes with each of these writes. */
export function watchAccessVersion(store: Pick<Store, 'watch' | 'revision'>): { read: () => string; close(): void } {
  let version = 0
  const follow = () =>
    store.watch('', store.revision, {
      onBatch({ events }) {
        if (!events.every(isRoutine)) version += 1
      },
      onCompacted() {
        version += 1
        watch.close()
        watch = follow()
      },
    })
  let watch: Watch = follow()
  return { read: () => String(version), close: () => watch.close() }
}
