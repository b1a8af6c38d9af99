/**
 * Publishes to all servers how fresh the data imported from peers is, which only the leader knows. The leader periodically writes one
 * record for all peers. Each server adds the time since that write, so the ages stay right while there is no leader. Only the age of a
 * peer's data as a whole is published, which is never less than the age of any one service.
 */
import * as z from 'zod'
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { evidences, type FreshnessFacts } from '../../../mesh/peering/freshness.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import { keepWatching } from '../../state/store/keep-watching.ts'
import type { Store, Watch } from '../../state/store/store.ts'
import type { Term } from '../../state/store/leader-election.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'

/** This interval plus the digest interval must stay below the age up to which imported data counts as fresh. */
const writeEveryMs = 10_000

const age = z.number().nonnegative()
const Report = z.object({
  /** When the record was written, by the wall clock of the leader. */
  writtenMs: z.number(),
  /** Keyed by peering id, because a later peering may reuse the name. Ages are in ms. */
  peers: z.record(
    z.string(),
    z.object({
      confirmed: z.object({ age, evidence: z.enum(evidences) }).optional(),
      contradictedAge: age.optional(),
      stream: z.object({ openedAge: age, heartbeatAge: age, confirms: z.boolean() }).optional(),
    }),
  ),
})
type Report = z.infer<typeof Report>

export interface SharedFreshnessOptions {
  store: Store
  /** Returns the leader's freshness facts, by peering id. */
  known: () => Map<string, FreshnessFacts>
  clock: Clock
  logger: Logger
}

export class SharedFreshness {
  readonly #options: SharedFreshnessOptions
  readonly #watch: Watch
  #report: { peers: Report['peers']; atMs: number } | undefined
  #task: PeriodicTask | undefined

  constructor(options: SharedFreshnessOptions) {
    this.#options = options
    const key = keys.importedFreshness()
    const onBatch = ({ events }: { events: readonly { value: Uint8Array | null }[] }) => {
      for (const { value } of events) if (value) this.#read(value)
    }
    this.#watch = keepWatching(options.store, key, onBatch)
  }

  /** Returns the published facts about a peer's data as a whole; undefined if the leader has published none since this process started. */
  of(id: string): FreshnessFacts | undefined {
    const known = this.#report?.peers[id]
    if (!known) return undefined
    const { confirmed, contradictedAge = Infinity, stream } = known
    const at = (ageMs: number) => this.#report!.atMs - ageMs
    return {
      confirmed: confirmed && { atMs: at(confirmed.age), evidence: confirmed.evidence },
      contradictedMs: at(contradictedAge),
      stream: stream && { openedMs: at(stream.openedAge), lastHeartbeatMs: at(stream.heartbeatAge), confirms: stream.confirms },
    }
  }

  /** Publishes periodically until `stop`. Call this when this server becomes the leader. */
  start(term: Term): void {
    const { clock, logger } = this.#options
    this.stop()
    const failure = { level: 'debug', message: 'failed to send peering freshness to the other servers; retrying' } as const
    const task: PeriodicTask = new PeriodicTask({ everyMs: writeEveryMs, failure, clock, logger }, () =>
      term.holds ? this.#write(term) : task.stop(),
    )
    this.#task = task
  }

  stop(): void {
    this.#task?.stop()
  }

  close(): void {
    this.stop()
    this.#watch.close()
  }

  async #write(term: Term): Promise<void> {
    const { clock, known } = this.#options
    const nowMs = clock.monotonicMs()
    const since = (atMs: number) => Math.max(0, Math.ceil(nowMs - atMs))
    const peers = [...known()].map(([id, { confirmed, contradictedMs, stream }]): [string, Report['peers'][string]] => [
      id,
      {
        confirmed: confirmed && { age: since(confirmed.atMs), evidence: confirmed.evidence },
        contradictedAge: contradictedMs === -Infinity ? undefined : since(contradictedMs),
        stream: stream && { openedAge: since(stream.openedMs), heartbeatAge: since(stream.lastHeartbeatMs), confirms: stream.confirms },
      },
    ])
    if (peers.length === 0) return
    const report: Report = { writtenMs: clock.nowMs(), peers: Object.fromEntries(peers) }
    await term.store.txn({ ops: [putRecord(keys.importedFreshness(), report)] })
  }

  #read(value: Uint8Array): void {
    const { clock, store } = this.#options
    const { success, data } = Report.safeParse(JSON.parse(Buffer.from(value).toString()))
    if (!success) return
    // A server that was cut off from the store gets the record late, by at most the store's lag. Any further difference from `writtenMs` is
    // skew between the clocks of this server and the leader.
    const lateMs = Math.max(0, Math.min(clock.nowMs() - data.writtenMs, store.lagMs))
    this.#report = { peers: data.peers, atMs: clock.monotonicMs() - lateMs }
  }
}
