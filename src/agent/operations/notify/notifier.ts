/**
 * Posts the beginnings and ends of problems to a webhook, and sends the heartbeat. A message is retried until it is accepted, and later
 * changes wait behind it. Pending and posted problems are stored, so that neither a restart nor another server loses or repeats them.
 */
import type { Clock } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { inTime } from '../../../lib/time/abort.ts'
import type { Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { Hook, HookFailure, ProblemReading, Subject } from '../../../wire/cluster/notified-problems.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import { batches } from '../../state/store/batches.ts'
import { parseRecord } from '../../state/store/large-records.ts'
import type { Op, Store } from '../../state/store/store.ts'
import { type CallFailure, callHook, type Receiver, receiverIn } from './call-hook.ts'
import { type Notification, notification, type Sender } from './message.ts'
import { type Changes, type Pending, pollMs, type Posted, ProblemChanges } from './problem-changes.ts'

export interface NotifierOptions {
  /** The files that hold the URLs are read for each request. */
  config: Sender & { notifyUrlFile?: string | undefined; heartbeatUrlFile?: string | undefined }
  /** False if another server calls this hook. */
  isResponsible: (hook: Hook) => boolean
  read: (open: readonly Subject[]) => Promise<ProblemReading>
  store: Pick<Store, 'list' | 'txn'>
  clock: Clock
  logger: Logger
}

/** The first poll comes early, so that an agent which keeps crashing gets to count it. */
const firstPollMs = 1000
const heartbeatMs = 60_000
const longestRetryMs = 300_000
const readMs = 20_000

export class Notifier {
  readonly #options: NotifierOptions
  readonly #closed = new AbortController()
  readonly #failures = new Map<Hook, string>()
  readonly #polling: PeriodicTask | undefined
  #changes = new ProblemChanges()
  #isRestored = false
  /** The message that the receiver has not accepted yet, and the changes in it. A test message has none. */
  #unsent: { message: Notification; changes?: Changes } | undefined
  #retry = { atMs: 0, delayMs: pollMs }
  #heartbeatAtMs = 0

  constructor(options: NotifierOptions) {
    this.#options = options
    const { config, clock, logger } = options
    if (config.notifyUrlFile ?? config.heartbeatUrlFile)
      this.#polling = new PeriodicTask({ everyMs: pollMs, firstMs: firstPollMs, clock, logger }, () => this.#poll())
  }

  get failures(): HookFailure[] {
    return Array.from(this.#failures, ([hook, cause]) => ({ hook, cause }))
  }

  /** Sends a test message and a heartbeat, and returns why they or the problems are not delivered. A failed test message is retried. */
  async test(): Promise<HookFailure[]> {
    const { config, clock } = this.#options
    if (!this.#polling)
      throw new MeshError('bad-request', 'This agent has no webhook. Set one with "isthmus up --notify", or notify_url_file.')
    if (config.notifyUrlFile) {
      const message = notification(config, clock.nowMs())
      if (await this.#call('notify', await receiverIn(config.notifyUrlFile), message)) this.#unsent ??= { message }
      else if (!this.#unsent?.changes) this.#unsent = undefined
      this.#retry = { atMs: 0, delayMs: pollMs }
    }
    if (this.#failures.has('notify')) return this.failures
    const { obstacle } = await this.#read([])
    if (obstacle !== undefined) return [{ hook: 'notify', cause: obstacle }]
    await this.#beat()
    return this.failures
  }

  async close(): Promise<void> {
    this.#closed.abort()
    await this.#polling?.close()
  }

  get #isPosting(): boolean {
    return this.#options.config.notifyUrlFile !== undefined && this.#options.isResponsible('notify')
  }

  /** No heartbeat is sent unless problems would be posted, because the outside monitor is then the only one who can tell the operator. */
  async #poll(): Promise<void> {
    const { config, isResponsible, clock } = this.#options
    const isBeating = config.heartbeatUrlFile !== undefined && isResponsible('heartbeat')
    if (!isBeating) this.#failures.delete('heartbeat')
    const posted = this.#isPosting ? await this.#post(config.notifyUrlFile!) : this.#resign()
    if (!isBeating || clock.monotonicMs() < this.#heartbeatAtMs || this.#failures.has('notify')) return
    if ((posted ?? (await this.#read([]))).obstacle === undefined) await this.#beat()
  }

  /** Another server continues from the stored records. */
  #resign(): undefined {
    this.#changes = new ProblemChanges()
    this.#isRestored = false
    this.#unsent = undefined
    this.#failures.delete('notify')
  }

  async #post(file: string): Promise<ProblemReading> {
    const { config, clock } = this.#options
    const reading = await this.#restore().then(() => this.#read(this.#changes.open), unreadable)
    const receiver = await receiverIn(file)
    const pending = this.#changes.observe(reading, receiver.fingerprint)
    // A store that does not answer would delay the message about it.
    if (reading.obstacle === undefined) await this.#store(Array.from(pending, pendingOp))
    const due = this.#unsent?.changes ? undefined : this.#changes.take()
    if (due) {
      this.#unsent = { message: notification(config, clock.nowMs(), due), changes: due }
      this.#retry = { atMs: 0, delayMs: pollMs }
    }
    await this.#send(receiver)
    return reading
  }

  async #restore(): Promise<void> {
    if (this.#isRestored) return
    const list = async (prefix: string) => (await this.#options.store.list(prefix)).entries.map(({ value }) => parseRecord(value))
    const [posted, pending] = await this.#inTime(Promise.all([list(keys.notified('')), list(keys.notifyPending(''))]))
    this.#changes.restore(posted as Posted[], pending as Pending[])
    this.#isRestored = true
  }

  async #read(open: readonly Subject[]): Promise<ProblemReading> {
    try {
      const reading = await this.#inTime(this.#options.read(open))
      // The posting server knows the state of its own webhook better than the leader does.
      return this.#isPosting ? { ...reading, obstacle: undefined } : reading
    } catch (error) {
      return unreadable(error)
    }
  }

  async #send(receiver: Receiver): Promise<void> {
    const { clock } = this.#options
    const unsent = this.#unsent
    if (!unsent || clock.monotonicMs() < this.#retry.atMs) return
    const failure = await this.#call('notify', receiver, unsent.message)
    if (failure) {
      const delayMs = Math.min(Math.max(this.#retry.delayMs, failure.retryAfterMs ?? 0), longestRetryMs)
      this.#retry = { atMs: clock.monotonicMs() + delayMs, delayMs: 2 * delayMs }
      return
    }
    this.#unsent = undefined
    this.#retry = { atMs: 0, delayMs: pollMs }
    if (!unsent.changes) return
    for (const each of unsent.changes.began) each.receiver = receiver.fingerprint
    await this.#store(postedOps(unsent.changes))
  }

  /** A failed write must not keep a message back, because the message may be about a full disk. */
  async #store(ops: readonly Op[]): Promise<void> {
    const { store, logger } = this.#options
    try {
      for (const batch of batches(ops)) await this.#inTime(store.txn({ ops: batch }))
    } catch (error) {
      logger.warn({ error: messageOf(error) }, 'cannot store the posted problems, so a restart may repeat them')
    }
  }

  async #beat(): Promise<void> {
    const { config, clock } = this.#options
    if (!config.heartbeatUrlFile) return
    const failure = await this.#call('heartbeat', await receiverIn(config.heartbeatUrlFile))
    this.#heartbeatAtMs = clock.monotonicMs() + (failure ? heartbeatMs / 4 : heartbeatMs)
  }

  async #call(hook: Hook, receiver: Receiver, message?: Notification): Promise<CallFailure | undefined> {
    const { clock, logger } = this.#options
    const { signal } = this.#closed
    const failure = signal.aborted ? { cause: 'the agent stops' } : await callHook(receiver, message, clock, signal)
    if (!failure) this.#failures.delete(hook)
    else if (!signal.aborted && failure.cause !== this.#failures.get(hook)) {
      logger.warn({ hook, error: failure.cause }, 'a webhook fails; retrying')
      this.#failures.set(hook, failure.cause)
    }
    return failure
  }

  #inTime<T>(work: Promise<T>): Promise<T> {
    return inTime(this.#options.clock, readMs, work, () => new Error('the store does not answer'))
  }
}

function pendingOp([id, pending]: [string, Pending | undefined]): Op {
  return pending ? putRecord(keys.notifyPending(id), pending) : { op: 'delete', key: keys.notifyPending(id) }
}

function postedOps({ began, ended, unknown }: Changes): Op[] {
  return [
    ...[...began, ...unknown].map(each => putRecord(keys.notified(each.id), each)),
    ...began.map(each => pendingOp([each.id, undefined])),
    ...ended.map((each): Op => ({ op: 'delete', key: keys.notified(each.id) })),
  ]
}

/** While the problems cannot be read, none of them has ended. */
function unreadable(error: unknown): ProblemReading {
  const names = { service: '', peer: '', source: '', destination: '' }
  const text = `The problems cannot be read: ${messageOf(error)}.`
  const problem: Problem = { kind: 'store-failing', severity: 'critical', text, advice: 'Read the log of the agent.', ...names }
  return {
    problems: [{ problem, causes: [] }],
    states: [],
    isComplete: false,
    obstacle: `the problems cannot be read (${messageOf(error)})`,
  }
}
