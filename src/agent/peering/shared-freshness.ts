/**
 * Tells all servers how fresh the data of peers is, which only the leading one finds out. It writes one record for all peers from time to time. Each server
 * counts the ages on from there, so they are right while no server leads. Only the age of a peer's whole data is told; it is never less than that of one service.
 */
import * as z from 'zod'
import type { Clock, Timer } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { evidences, type FreshnessFacts } from '../../mesh/peering/freshness.ts'
import { putRecord } from '../catalog/commit.ts'
import { keys } from '../catalog/keys.ts'
import { keepWatching } from '../store/keep-watching.ts'
import type { Store, Watch } from '../store/store.ts'
import type { Term } from '../store/leader-election.ts'

/** Below the time for which data counts as fresh, less the interval of digests. */
const writeEveryMs = 10_000

const age = z.number().nonnegative()
const Report = z.object({
  /** By the wall clock of the server that wrote it. */
  writtenMs: z.number(),
  /** By the id of the peering, because another one may get its name. Ages are in ms. */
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
  /** What the leading server knows, by the id of the peering. */
  known: () => Map<string, FreshnessFacts>
  clock: Clock
  logger: Logger
}

export class SharedFreshness {
  readonly #options: SharedFreshnessOptions
  readonly #watch: Watch
  #report: { peers: Report['peers']; atMs: number } | undefined
  #timer: Timer | undefined

  constructor(options: SharedFreshnessOptions) {
    this.#options = options
    const key = keys.importedFreshness()
    const onBatch = ({ events }: { events: readonly { value: Uint8Array | null }[] }) => {
      for (const { value } of events) if (value) this.#read(value)
    }
    this.#watch = keepWatching(options.store, key, onBatch)
  }

  /** What is known of a peer's data as a whole; undefined if the leader has said nothing since this process started. */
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

  /** This server leads, and tells the others until `stop`. */
  start(term: Term): void {
    const { clock, logger } = this.#options
    this.stop()
    const again = () => {
      this.#timer = clock.after(writeEveryMs, () => {
        this.#write(term)
          .catch((error: unknown) =>
            logger.debug({ error: messageOf(error) }, 'failed to send peering freshness to the other servers; retrying'),
          )
          .finally(() => term.holds && again())
      })
    }
    again()
  }

  stop(): void {
    this.#timer?.cancel()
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
    // A server that was cut off from the store gets the record late. Any other difference is the skew of the two clocks.
    const lateMs = Math.max(0, Math.min(clock.nowMs() - data.writtenMs, store.lagMs))
    this.#report = { peers: data.peers, atMs: clock.monotonicMs() - lateMs }
  }
}
