/**
 * Writes transactions to etcd. Transactions that arrive while others are in flight are batched into the next etcd transaction and share its
 * revision, unless one of them writes what another reads or writes. A write is acknowledged once the watches of this process have its
 * revision. If etcd's response is lost, the writer determines whether the write was applied (`fence.ts`), so that no write is applied
 * twice, or reported as failed although it was applied.
 */
import { inTime, pause } from '../../../../lib/time/abort.ts'
import type { Clock, Timer } from '../../../../lib/clock.ts'
import { MeshError } from '../../../../lib/errors.ts'
import type { Logger } from '../../../../lib/log.ts'
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import type { TxnResponse } from '../../../../wire/gen/etcd.ts'
import type { FloorRule, Txn, TxnResult } from '../store.ts'
import { leaseEnded } from '../txn-limits.ts'
import { spanOf } from '../watch-hub.ts'
import type { Connection } from './connection.ts'
import { failure, mayBeDone, reasonOf, Refusal } from './errors.ts'
import type { Feed, SeenRevision } from './feed.ts'
import { Fence } from './fence.ts'
import { Footprint } from './footprint.ts'
import type { KeySpace } from './key-space.ts'
import { holds, neverHolds, planTxn, type Plan, type Planner } from './plan.ts'
import { alone, canShare, compile, hasRevision, maxShared, put, read, readRevision, together, type Compiled } from './requests.ts'

export interface WriterOptions {
  connection: Connection
  keys: KeySpace
  feed: Feed
  floors: FloorRule | undefined
  clock: Clock
  logger: Logger
}

interface Waiting {
  txn: Txn
  /** True if the transaction must not be batched: etcd refused a batch that contained it, or it is too large. */
  isAlone: boolean
  /** The deadline of the write, in monotonic ms. */
  givesUpAt: number
  resolve(result: TxnResult): void
  reject(error: unknown): void
}

interface Member extends Compiled {
  waiting: Waiting
  plan: Plan
}

/**
 * The result of a batch. `written` says for each transaction whether its conditions held; `reach` is the etcd revision that the watch must
 * reach.
 */
type Outcome = { written: boolean[]; seen: SeenRevision | undefined; reach: number }

/** A write that etcd has not accepted within this time fails. */
const timeoutMs = 10_000
/** Timeout of one call; etcd usually responds in a few ms. After it, the writer determines the outcome of the write. */
const answerMs = 1000
/** When a batch is formed, the scan of the queue stops once this many transactions have been deferred to a later batch. */
const maxPassed = 32
const maxBatchBytes = 1024 * 1024
const retryMs = 100
const sweepMs = 1000
const closeMs = 2000
const maxGatherMs = 10

export class Writer {
  readonly #options: WriterOptions
  readonly #fence: Fence
  #queue: Waiting[] = []
  #isRunning = false
  /** The queue length that ends the wait in `#gather`. */
  #expected = Infinity
  #gathered: (() => void) | undefined
  /** Why the last call failed; empty once etcd has responded. */
  #reason = ''

  constructor(options: WriterOptions) {
    this.#options = options
    this.#fence = new Fence(options)
  }

  submit(txn: Txn): Promise<TxnResult> {
    return new Promise((resolve, reject) => {
      this.#queue.push({ txn, isAlone: false, givesUpAt: this.#options.clock.monotonicMs() + timeoutMs, resolve, reject })
      if (this.#queue.length >= this.#expected) this.#gathered?.()
      if (this.#isRunning) return
      this.#isRunning = true
      // Start in a microtask, so that the writes of one turn are batched together.
      queueMicrotask(() => void this.#run())
    })
  }

  /** Called for each revision, after it was published. */
  saw(seen: SeenRevision): void {
    this.#reason = ''
    this.#fence.saw(seen)
  }

  /** Waits for the writes in flight, but at most `closeMs`, in case etcd does not respond. */
  async close(): Promise<void> {
    const { clock } = this.#options
    const end = clock.monotonicMs() + closeMs
    while (this.#isRunning && clock.monotonicMs() < end) await pause(clock, 10)
  }

  async #run(): Promise<void> {
    const sweeper = this.#sweep()
    while (this.#queue.length > 0) {
      const batch = this.#take()
      if (batch.length === 0) continue
      const start = this.#options.clock.monotonicMs()
      await this.#write(batch)
      await this.#gather(batch.length + this.#queue.length, this.#options.clock.monotonicMs() - start)
    }
    this.#isRunning = false
    sweeper.cancel()
  }

  /**
   * Waits briefly for more writes. Callers that were acknowledged together tend to write again at about the same time. Batching all of them
   * saves transactions, and the later ones need not wait for a second round.
   */
  async #gather(writers: number, tookMs: number): Promise<void> {
    if (writers < 2 || this.#queue.length >= writers) return
    this.#expected = writers
    await new Promise<void>(resolve => {
      const timer = this.#options.clock.after(Math.min(maxGatherMs, tookMs / 2), resolve)
      this.#gathered = () => {
        timer.cancel()
        resolve()
      }
    })
    this.#expected = Infinity
    this.#gathered = undefined
  }

  /** Periodically rejects the queued writes whose deadline has passed. */
  #sweep(): Timer {
    const { clock } = this.#options
    const sweep = () => {
      const now = clock.monotonicMs()
      const [due, others] = [this.#queue.filter(each => each.givesUpAt <= now), this.#queue.filter(each => each.givesUpAt > now)]
      this.#queue = others
      for (const waiting of due) waiting.reject(this.#tooLate())
      timer = clock.after(sweepMs, sweep)
    }
    let timer = clock.after(sweepMs, sweep)
    return { cancel: () => timer.cancel() }
  }

  #planned(waiting: Waiting, planner: Planner): (Compiled & { plan: Plan }) | undefined {
    const { keys, feed } = this.#options
    try {
      const plan = planTxn(waiting.txn, planner)
      return { plan, ...compile(plan, { keys, revisions: feed.revisions, revision: feed.revision }) }
    } catch (error) {
      waiting.reject(error)
      return undefined
    }
  }

  /** Takes the next batch from the queue. Transactions whose result is known without etcd are resolved here. */
  #take(): Member[] {
    const { feed, floors } = this.#options
    const planner: Planner = { mirror: feed.mirror, revision: feed.revision, floors }
    const touched = new Footprint()
    const batch: Member[] = []
    const later: Waiting[] = []
    let bytes = 0
    for (const [at, waiting] of this.#queue.entries()) {
      if (batch.length >= maxShared || later.length >= maxPassed || batch[0]?.waiting.isAlone) {
        later.push(...this.#queue.slice(at))
        break
      }
      if (neverHolds(waiting.txn, planner)) {
        waiting.resolve({ ok: false, revision: feed.revision })
        continue
      }
      const planned = this.#planned(waiting, planner)
      if (!planned) continue
      const { plan, ...compiled } = planned
      const size = sizeOf(plan)
      const isBlocked = touched.conflictsWith(plan.footprint)
      touched.add(plan.footprint)
      const isAlone = waiting.isAlone || waiting.txn.after !== undefined || !canShare(compiled)
      if (isBlocked || (batch.length > 0 && (isAlone || bytes + size > maxBatchBytes))) {
        later.push(waiting)
        continue
      }
      if (compiled.compare.length === 0 && compiled.ops.length === 0) {
        waiting.resolve({ ok: true, revision: feed.revision })
        continue
      }
      bytes += size
      waiting.isAlone = isAlone
      batch.push({ waiting, plan, ...compiled })
    }
    this.#queue = later
    return batch
  }

  async #write(batch: Member[]): Promise<void> {
    const { feed } = this.#options
    try {
      const outcome = await this.#outcomeOf(batch)
      if (!outcome) return this.#again(batch)
      await this.#within(batch, feed.reached(outcome.reach), outcome.seen ? 'the write was made' : 'no write was made')
      const refused = batch.filter((member, at) => {
        if (!outcome.written[at]) return true
        member.waiting.resolve({ ok: true, revision: outcome.seen?.revision ?? feed.revision })
        return false
      })
      this.#again(
        refused.filter(({ waiting }) => {
          if (holds(waiting.txn, feed.mirror)) return true
          waiting.resolve({ ok: false, revision: feed.revision })
          return false
        }),
      )
    } catch (error) {
      if (error instanceof Refusal && batch.length > 1) {
        for (const { waiting } of batch) waiting.isAlone = true
        this.#again(batch)
      } else for (const { waiting } of batch) waiting.reject(this.#errorFor(waiting, error))
    }
  }

  /** Requeues transactions at the front, to be planned again. */
  #again(batch: readonly Member[]): void {
    const now = this.#options.clock.monotonicMs()
    const due = batch.filter(({ waiting }) => {
      if (waiting.givesUpAt > now) return true
      waiting.reject(this.#tooLate())
      return false
    })
    this.#queue.unshift(...due.map(each => each.waiting))
  }

  /** Sends a batch and returns its outcome. Returns undefined if nothing was written and the batch can be sent again. */
  async #outcomeOf(batch: readonly Member[]): Promise<Outcome | undefined> {
    const { connection, keys, feed, clock, logger } = this.#options
    if (!feed.isFollowing) {
      await feed.awaitWatch(retryMs).catch((error: unknown) => {
        if (error instanceof MeshError) throw error
        return pause(clock, retryMs)
      })
      return undefined
    }
    const writes = batch.some(each => each.ops.length > 0)
    const { after } = batch[0]!.waiting.txn
    const raises = writes && after !== undefined && after > feed.revision
    const ticket = this.#fence.ticket()
    const last = [
      writes ? put(keys.head, Buffer.from(ticket.id)) : read(readRevision(keys.head)),
      ...(raises ? [put(keys.revisions, feed.revisions.encodeNext(after))] : []),
    ]
    // The condition on the key `revisions` rejects the write if etcd has lost the store.
    const compare = [hasRevision(ticket.fence, 0), hasRevision(keys.revisions, feed.revisions.modRevision)]
    const [first] = batch
    const request =
      batch.length === 1
        ? alone({ ...first!, compare: [...compare, ...first!.compare] }, keys, last, [read(readRevision(keys.head))])
        : together(batch, keys, compare, last)
    try {
      const response = await connection.call(etcdApi.txn, request, answerMs)
      this.#reason = ''
      const written = batch.length === 1 ? [response.succeeded] : batch.map((_, at) => isWritten(response, at))
      if (!writes || !response.succeeded) {
        const reach = headOf(response)
        // The key `head` is missing, so etcd has lost the store or has another history than this server knows. Give the watch time to
        // detect that.
        if (!response.succeeded && reach === 0) await pause(clock, retryMs)
        return { written, seen: undefined, reach }
      }
      const seen = await this.#within(batch, ticket.seen, 'the write was made')
      return { written, seen, reach: seen.etcd }
    } catch (error) {
      // etcd applies the write that exhausts its quota, but still reports an error.
      const isFull = writes && error instanceof Refusal && error.isFull
      if (!isFull && (error instanceof Refusal || error instanceof MeshError)) throw error
      this.#reason = reasonOf(error)
      logger.debug({ error: this.#reason }, 'the outcome of an etcd write is unknown; checking whether it was committed')
      if (!writes || !mayBeDone(error)) {
        await pause(clock, retryMs)
        return undefined
      }
      const seen = await this.#fence.findOut(ticket, Math.min(...batch.map(each => each.waiting.givesUpAt)), isFull)
      if (isFull && !seen) throw error
      return seen && { written: batch.map(({ plan }) => isIn(plan, seen)), seen, reach: seen.etcd }
    } finally {
      this.#fence.end(ticket)
    }
  }

  #errorFor({ txn }: Waiting, error: unknown): MeshError {
    if (error instanceof Refusal && error.isLeaseGone) {
      return leaseEnded(txn.ops.map(op => (op.op === 'put' ? op.lease : undefined)).find(id => id !== undefined) ?? '')
    }
    return failure(error, this.#options.keys.prefix)
  }

  #tooLate(): MeshError {
    const { feed } = this.#options
    const known = feed.failure === undefined ? this.#reason : reasonOf(feed.failure)
    const reason = known === '' ? '' : ` (${known})`
    return new MeshError('unavailable', `the etcd write timed out${reason}; nothing was written; check its members, and try again`)
  }

  /**
   * Waits, until the batch's deadline, for the watch to deliver what etcd has confirmed. `known` describes the outcome in the timeout
   * error.
   */
  #within<T>(batch: readonly Member[], promise: Promise<T>, known: string): Promise<T> {
    const { clock } = this.#options
    const until = Math.min(...batch.map(each => each.waiting.givesUpAt))
    const text = `${known}, but this server does not see the current state of etcd; check the members of etcd`
    return inTime(clock, until - clock.monotonicMs(), promise, () => new MeshError('unavailable', text))
  }
}

function isWritten(response: TxnResponse, at: number): boolean {
  const nested = response.responses[at]?.response
  return nested?.$case === 'txn' && nested.value.succeeded
}

/** The newest revision of the store, as read by a transaction that wrote nothing. */
function headOf({ responses }: TxnResponse): number {
  const last = responses.at(-1)?.response
  return last?.$case === 'range' ? (last.value.kvs[0]?.modRevision ?? 0) : 0
}

/** True if a revision contains a change of this transaction. That is conclusive, because nothing else in the batch touched its keys. */
function isIn({ changes }: Plan, { batch }: SeenRevision): boolean {
  const events = batch?.events ?? []
  return changes.some(each => {
    const [start, end] = spanOf(events, each.kind === 'delete-prefix' ? each.prefix : each.key)
    return start < end && (each.kind === 'delete-prefix' || events[start]!.key === each.key)
  })
}

function sizeOf({ changes }: Plan): number {
  let bytes = 0
  for (const each of changes) bytes += 64 + (each.kind === 'delete-prefix' ? each.prefix.length : each.key.length)
  for (const each of changes) if (each.kind === 'put') bytes += each.value.byteLength
  return bytes
}
