/**
 * Compacts the history of etcd, which stores every revision until it is told to drop the old ones. Each server compacts, unless another has
 * just done so. The last minutes are retained, so that a server that lost its connection can catch up. With authentication, current etcd
 * versions let only root compact: etcd must then compact by itself, and the server checks that it does.
 */
import type { Clock } from '../../../../lib/clock.ts'
import type { Logger } from '../../../../lib/log.ts'
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import { PeriodicTask } from '../../../lib/periodic-task.ts'
import type { Connection } from './connection.ts'
import { reasonOf, Refusal } from './errors.ts'
import type { Feed } from './feed.ts'
import type { KeySpace } from './key-space.ts'
import { deletion, readRevision } from './requests.ts'

export interface CompactionOptions {
  connection: Connection
  keys: KeySpace
  feed: Pick<Feed, 'seen' | 'bytes'>
  clock: Clock
  logger: Logger
  /** False if something else compacts etcd. */
  compact: boolean
}

const everyMs = 60_000
/** Retain the history of the last `keptRounds` compaction rounds, or of fewer if it exceeds `keptBytes`. */
const keptRounds = 5
const keptBytes = 256 * 1024 * 1024
/** A history older or larger than this shows that etcd does not compact by itself. */
const overdue = { ms: 3 * 3_600_000, bytes: keptBytes } as const
const answerMs = 10_000
/** Age at which a fence (fence.ts) is deleted. The write that it blocks can no longer be in flight by then. */
const fenceMs = 24 * 3_600_000

export class Compaction {
  readonly #options: CompactionOptions
  /** The etcd revision and the bytes written at the start of each round, oldest first. */
  #notes: { etcd: number; bytes: number }[] = []
  /** The oldest revision that this server was not allowed to compact, and that etcd still has. */
  #refused: { etcd: number; bytes: number; atMs: number } | undefined
  readonly #task: PeriodicTask

  constructor(options: CompactionOptions) {
    this.#options = options
    // Add jitter, so that servers that start together do not compact together.
    const firstMs = everyMs * (0.5 + Math.random() / 2)
    const { clock, logger } = options
    const failed = (error: unknown) => logger.debug({ error: reasonOf(error) }, 'dropping old revisions of etcd failed; trying again')
    this.#task = new PeriodicTask({ everyMs, firstMs, clock, logger }, () => this.round().catch(failed))
  }

  get isOverdue(): boolean {
    const { feed, clock } = this.#options
    const since = this.#refused
    return since !== undefined && (clock.monotonicMs() - since.atMs > overdue.ms || feed.bytes - since.bytes > overdue.bytes)
  }

  close(): void {
    this.#task.stop()
  }

  async round(): Promise<void> {
    const { connection, feed, compact, clock, logger } = this.#options
    await this.#dropFences()
    if (!compact) return
    if (this.#refused && (await this.#isDropped(this.#refused.etcd))) this.#refused = undefined
    const now = { etcd: feed.seen, bytes: feed.bytes }
    this.#notes.push(now)
    const at = this.#notes.findLastIndex((note, i) => i < this.#notes.length - keptRounds || now.bytes - note.bytes > keptBytes)
    if (at < 0) return
    const [before, target] = [this.#notes[at - 1], this.#notes[at]!]
    this.#notes = this.#notes.slice(at)
    if (before?.etcd === target.etcd || (before && (await this.#isDropped(before.etcd)))) return
    try {
      await connection.call(etcdApi.compact, { revision: target.etcd }, answerMs)
    } catch (error) {
      if (!(error instanceof Refusal)) throw error
      if (error.isCompacted) return
      this.#refused ??= { etcd: target.etcd - 1, bytes: now.bytes, atMs: clock.monotonicMs() }
      if (this.isOverdue)
        logger.warn({ error: reasonOf(error) }, 'etcd is not being compacted and will fill up; set its --auto-compaction-retention')
    }
  }

  /** True if another server, or etcd itself, has compacted this revision. */
  async #isDropped(revision: number): Promise<boolean> {
    const { connection, keys } = this.#options
    try {
      await connection.call(etcdApi.range, readRevision(keys.head, revision), answerMs)
      return false
    } catch (error) {
      if (error instanceof Refusal && error.isCompacted) return true
      throw error
    }
  }

  async #dropFences(): Promise<void> {
    const { connection, keys, clock } = this.#options
    const ask = { ...keys.fences, limit: 1000, revision: 0, keysOnly: false }
    const { kvs } = await connection.call(etcdApi.range, ask, answerMs)
    for (const { key, value } of kvs) {
      const { at } = JSON.parse(value.toString()) as { at: number }
      if (clock.nowMs() - at < fenceMs) continue
      await connection.call(etcdApi.txn, { compare: [], success: [deletion(key)], failure: [] }, answerMs)
    }
  }
}
