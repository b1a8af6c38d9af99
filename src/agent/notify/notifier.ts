/**
 * Posts the beginnings and ends of problems to a webhook, and sends the heartbeat. A message is retried until it is accepted, and later
 * changes wait behind it. Posted problems are stored, so that neither a restart nor a new leader repeats them.
 */
import type { Clock } from '../../lib/clock.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { inTime, pause } from '../../lib/time/abort.ts'
import type { Problem } from '../../mesh/records/traffic-summary.ts'
import { putRecord } from '../catalog/commit.ts'
import { keys } from '../catalog/keys.ts'
import { batches } from '../store/batches.ts'
import { parseRecord } from '../store/large-records.ts'
import type { Op, Store } from '../store/store.ts'
import type { HookFailure, ProblemReading } from '../diagnostics/notified-problems.ts'
import { callHook } from './call-hook.ts'
import { notification, type Sender } from './message.ts'
import { type Posted, ProblemChanges } from './problem-changes.ts'

export interface NotifierOptions {
  /** The files that hold the URLs are read for each request. */
  config: Sender & { notifyUrlFile?: string | undefined; heartbeatUrlFile?: string | undefined }
  /** False on a server that is not the leader. It then sends no heartbeat either, so that a cluster without a leader is noticed. */
  isPosting: () => boolean
  read: () => Promise<ProblemReading>
  store: Pick<Store, 'list' | 'txn'>
  clock: Clock
  logger: Logger
}

const pollMs = 5000
const heartbeatMs = 60_000
const longestRetryMs = 300_000
const readMs = 20_000

export class Notifier {
  readonly #options: NotifierOptions
  readonly #closed = new AbortController()
  readonly #failures = new Map<HookFailure['hook'], string>()
  readonly #running: Promise<void> | undefined
  #changes: ProblemChanges | undefined
  /** The message that the receiver has not accepted yet, and the writes that record it. */
  #unsent: { message: object; ops: Op[] } | undefined
  #retry = { atMs: 0, delayMs: pollMs }
  #heartbeatAtMs = 0

  constructor(options: NotifierOptions) {
    this.#options = options
    if (options.config.notifyUrlFile ?? options.config.heartbeatUrlFile) this.#running = this.#run()
  }

  get failures(): HookFailure[] {
    return Array.from(this.#failures, ([hook, cause]) => ({ hook, cause }))
  }

  /** Sends a test message and a heartbeat, and returns the failures. A test message that fails is retried like any other. */
  async test(): Promise<HookFailure[]> {
    const { config, clock } = this.#options
    if (!this.#running)
      throw new MeshError('bad-request', 'This agent has no webhook. Set one with "isthmus up --notify", or notify_url_file.')
    if (config.notifyUrlFile) {
      const message = notification(config, clock.nowMs())
      if (!(await this.#call('notify', config.notifyUrlFile, message))) this.#unsent ??= { message, ops: [] }
      else if (this.#unsent?.ops.length === 0) this.#unsent = undefined
      this.#retry = { atMs: 0, delayMs: pollMs }
    }
    await this.#beat()
    return this.failures
  }

  async close(): Promise<void> {
    this.#closed.abort()
    await this.#running
  }

  async #run(): Promise<void> {
    const { clock, logger } = this.#options
    for (;;) {
      await pause(clock, pollMs, this.#closed.signal)
      if (this.#closed.signal.aborted) return
      await this.#poll().catch((error: unknown) => logger.warn({ error: messageOf(error) }, 'cannot read or store the posted problems'))
      if (this.#closed.signal.aborted) return
    }
  }

  async #poll(): Promise<void> {
    const { config, isPosting, clock } = this.#options
    if (!isPosting()) {
      // Another leader continues from the stored records.
      this.#changes = this.#unsent = undefined
      return this.#failures.clear()
    }
    if (config.notifyUrlFile) {
      await this.#observe()
      await this.#send(config.notifyUrlFile)
    }
    if (clock.monotonicMs() >= this.#heartbeatAtMs) await this.#beat()
  }

  async #observe(): Promise<void> {
    const { store, config, read, clock } = this.#options
    const stored = async () => (await store.list(keys.notified(''))).entries.map(({ value }) => parseRecord(value) as Posted)
    const changes = (this.#changes ??= new ProblemChanges(await this.#inTime(stored())))
    const { problems, isHidden } = await this.#inTime(read()).catch(unreadable)
    changes.observe(problems, isHidden)
    const due = this.#unsent ? undefined : changes.take()
    if (!due) return
    const ops = [
      ...due.began.map(each => putRecord(keys.notified(each.id), each)),
      ...due.ended.map((each): Op => ({ op: 'delete', key: keys.notified(each.id) })),
    ]
    this.#unsent = { message: notification(config, clock.nowMs(), due), ops }
  }

  async #send(file: string): Promise<void> {
    const { store, clock } = this.#options
    const unsent = this.#unsent
    if (!unsent || clock.monotonicMs() < this.#retry.atMs) return
    if (!(await this.#call('notify', file, unsent.message))) {
      const { delayMs } = this.#retry
      this.#retry = { atMs: clock.monotonicMs() + delayMs, delayMs: Math.min(2 * delayMs, longestRetryMs) }
      return
    }
    this.#unsent = undefined
    this.#retry = { atMs: 0, delayMs: pollMs }
    for (const ops of batches(unsent.ops)) await this.#inTime(store.txn({ ops }))
  }

  /** No heartbeat is sent while messages fail, because the outside monitor is then the only one who can tell the operator. */
  async #beat(): Promise<void> {
    const { config, clock } = this.#options
    if (!config.heartbeatUrlFile || this.#failures.has('notify')) return
    if (await this.#call('heartbeat', config.heartbeatUrlFile)) this.#heartbeatAtMs = clock.monotonicMs() + heartbeatMs
    else this.#heartbeatAtMs = clock.monotonicMs() + heartbeatMs / 4
  }

  /** Returns true if the receiver has accepted the request. */
  async #call(hook: HookFailure['hook'], file: string, body?: object): Promise<boolean> {
    const { clock, logger } = this.#options
    const { signal } = this.#closed
    const cause = signal.aborted ? 'the agent stops' : await callHook(file, body, clock, signal)
    if (cause === undefined) this.#failures.delete(hook)
    else if (!signal.aborted && cause !== this.#failures.get(hook)) {
      logger.warn({ hook, error: cause }, 'a webhook fails; retrying')
      this.#failures.set(hook, cause)
    }
    return cause === undefined
  }

  #inTime<T>(work: Promise<T>): Promise<T> {
    return inTime(this.#options.clock, readMs, work, () => new Error('the store does not answer'))
  }
}

/** While the problems cannot be read, none of them has ended. */
function unreadable(error: unknown): ProblemReading {
  const text = `The problems cannot be read: ${messageOf(error)}.`
  const names = { service: '', peer: '', source: '', destination: '' }
  const problem: Problem = { kind: 'store-failing', severity: 'critical', text, advice: 'Read the log of the agent.', ...names }
  return { problems: [problem], isHidden: () => true }
}
