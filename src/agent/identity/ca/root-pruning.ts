/** Deletes former roots and their keys once every leaf that they signed has expired. */
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { actingAs } from '../../lib/actor.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Store } from '../../state/store/store.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import { deleteRoot, putIssuance, readIssuance, readRoots } from './ca-records.ts'

const everyMs = 3_600_000
/** A root is kept this long after its last leaf expired, for hosts whose clock is behind. */
const slackMs = 3_600_000
const longestProofMs = 86_400_000

interface PruningParts {
  store: Store
  leaderStore: Store
  isLeading: () => boolean
  leafTtlMs: () => number
  clock: Clock
  logger: Logger
}

export function pruneRoots({ store, leaderStore, isLeading, leafTtlMs, clock, logger }: PruningParts): PeriodicTask {
  /**
   * When this process first saw each former root, in monotonic ms. Deleting a root also requires monotonic time to pass, because the wall
   * clock may be ahead.
   */
  let seenMs = new Map<string, number>()
  const prune = async () => {
    const { issuance, modRevision } = await readIssuance(store)
    const former = (await readRoots(store)).filter(root => !root.active && !root.isStaged)
    seenMs = new Map(former.map(({ id }) => [id, seenMs.get(id) ?? clock.monotonicMs()]))
    const ended = former.filter(
      ({ id }) =>
        (issuance.neededUntilMs[id] ?? 0) + slackMs < clock.nowMs() &&
        seenMs.get(id)! + Math.min(leafTtlMs(), longestProofMs) <= clock.monotonicMs(),
    )
    if (ended.length === 0 || !isLeading()) return
    const neededUntilMs = Object.fromEntries(Object.entries(issuance.neededUntilMs).filter(([id]) => !ended.some(root => root.id === id)))
    // The comparisons fail if a server has signed a leaf in the meantime, or the operator has returned to one of these roots.
    const compare = [
      { key: keys.caIssuance(), modRevision },
      ...ended.map(root => ({ key: keys.caRoot(root.id), modRevision: root.modifyIndex })),
    ]
    const ops = [...ended.flatMap(deleteRoot), putIssuance({ ...issuance, neededUntilMs })]
    await actingAs({ operation: 'ca-root expiry' }, () => leaderStore.txn({ compare, ops }))
  }
  const failure = { level: 'error', message: 'removing expired CA roots failed; retrying in an hour' } as const
  return new PeriodicTask({ everyMs, failure, clock, logger }, prune)
}
