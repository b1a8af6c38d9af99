/**
 * The snapshot cache of a joined host of `isthmus up`. It may hold shares that were revoked while the host was off, so it is read only if no
 * server can supply the current rules. Otherwise a starting proxy waits, however slow the server is.
 */
import { SnapshotCache, type SnapshotCacheOptions, type SnapshotOwner } from './snapshots/snapshot-cache.ts'
import type { SnapshotText } from './snapshots/snapshot-lines.ts'

export class OutageCache extends SnapshotCache {
  readonly #isOutage: () => boolean

  constructor(options: SnapshotCacheOptions, isOutage: () => boolean) {
    super(options)
    this.#isOutage = isOutage
  }

  override async read(owner: SnapshotOwner): Promise<SnapshotText | undefined> {
    return this.#isOutage() ? super.read(owner) : undefined
  }
}
