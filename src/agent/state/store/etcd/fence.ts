/**
 * Determines whether a write without a response was applied. Each write puts its id into the key `head`, so the watch shows which writes
 * were applied. Each write also requires that a certain key, its fence, does not exist. Once the fence is written, a write that is still in
 * flight can no longer succeed. So when the watch has reached the fence's revision, the outcome is known.
 */
import { randomBytes } from 'node:crypto'
import { inTime, pause } from '../../../../lib/time/abort.ts'
import type { Clock } from '../../../../lib/clock.ts'
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import { MeshError } from '../../../../lib/errors.ts'
import type { Connection } from './connection.ts'
import { reasonOf, Refusal } from './errors.ts'
import type { Feed, SeenRevision } from './feed.ts'
import type { KeySpace } from './key-space.ts'
import { put, readRevision } from './requests.ts'

export interface Ticket {
  /** The id that the write puts into the key `head`. */
  readonly id: string
  /** The key that must not exist. */
  readonly fence: Buffer
  /** Resolves once the write has been published to this process's watches. */
  readonly seen: Promise<SeenRevision>
}

interface OpenTicket extends Ticket {
  found: SeenRevision | undefined
  /** `Feed.readings` when the write was sent. If it has changed, a full resync may have hidden the write. */
  readings: number
  resolve(seen: SeenRevision): void
}

export interface FenceOptions {
  connection: Connection
  keys: KeySpace
  feed: Feed
  clock: Clock
}

const answerMs = 1000
const retryMs = 100

export class Fence {
  readonly #options: FenceOptions
  readonly #open = new Map<string, OpenTicket>()
  #process = newId()
  #count = 0

  constructor(options: FenceOptions) {
    this.#options = options
  }

  ticket(): Ticket {
    this.#count += 1
    let resolve!: (seen: SeenRevision) => void
    const seen = new Promise<SeenRevision>(done => (resolve = done))
    const ticket: OpenTicket = {
      id: `${this.#process}-${this.#count}`,
      fence: this.#options.keys.fence(this.#process),
      seen,
      found: undefined,
      readings: this.#options.feed.readings,
      resolve,
    }
    this.#open.set(ticket.id, ticket)
    return ticket
  }

  end(ticket: Ticket): void {
    this.#open.delete(ticket.id)
  }

  saw(seen: SeenRevision): void {
    const ticket = seen.head === undefined ? undefined : this.#open.get(seen.head)
    if (!ticket) return
    ticket.found = seen
    ticket.resolve(seen)
  }

  /**
   * Returns the revision of the write, or undefined if it was not applied and never will be. Throws if the outcome is still unknown at
   * `until`. `isOver` means that etcd has responded to the write, so it needs no fence.
   */
  async findOut(ticket: Ticket, until: number, isOver = false): Promise<SeenRevision | undefined> {
    const { feed, clock } = this.#options
    const open = this.#open.get(ticket.id)!
    // The fence may be written even if this call fails, so later writes must use a new one.
    if (!isOver && open.fence.equals(this.#options.keys.fence(this.#process))) this.#process = newId()
    let reason = 'the deadline has passed'
    while (clock.monotonicMs() < until) {
      if (open.found) return open.found
      if (feed.readings !== open.readings) {
        reason = 'a full resync was required'
        break
      }
      try {
        // Wait for a verified watch: a fence written into another history would block nothing.
        if (!feed.isFollowing) {
          if (feed.failure !== undefined) reason = reasonOf(feed.failure)
          await feed.awaitWatch(retryMs)
          continue
        }
        const revision = await (isOver ? this.#newest() : this.#close(open))
        await inTime(clock, until - clock.monotonicMs(), feed.reached(revision), () => new Error('its watch is behind'))
        if (feed.readings === open.readings) return open.found
      } catch (error) {
        if (error instanceof Refusal || error instanceof MeshError) throw error
        reason = reasonOf(error)
        await pause(clock, retryMs)
      }
    }
    throw new MeshError(
      'unavailable',
      `etcd did not answer in time, so the write may or may not have been made (${reason}); read before you repeat it`,
    )
  }

  /** Writes the fence, and returns its revision. */
  async #close({ fence }: Ticket): Promise<number> {
    const { connection, clock } = this.#options
    const value = Buffer.from(JSON.stringify({ at: clock.nowMs() }))
    const { header } = await connection.call(etcdApi.txn, { compare: [], success: [put(fence, value)], failure: [] }, answerMs)
    return header!.revision
  }

  /** The revision of the newest write. */
  async #newest(): Promise<number> {
    const { connection, keys } = this.#options
    const { kvs } = await connection.call(etcdApi.range, readRevision(keys.head), answerMs)
    return kvs[0]?.modRevision ?? 0
  }
}

function newId(): string {
  return randomBytes(8).toString('hex')
}
