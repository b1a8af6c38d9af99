/**
 * Starts the leader's tasks when this server is elected, and stops them when it loses the leadership. Each election is a separate term: a
 * server that lost one and won the next restarts its tasks, because another server may have led in between.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Term, LeaderElection } from '../../state/store/leader-election.ts'

export interface Duty {
  start(term: Term): Promise<void>
  stop(): Promise<void> | void
}

export interface LeaderDutiesOptions {
  leadership: Pick<LeaderElection, 'term' | 'onChange' | 'resign'>
  /** The duties are started in this order, and stopped in reverse order. */
  duties: readonly Duty[]
  /** Resolves when this server has seen all writes up to a revision. */
  reached: (revision: number) => Promise<void>
  clock: Clock
  logger: Logger
}

/** Delay before a failed start is retried; the store may not have responded. */
const retryMs = 1000

export class LeaderDuties {
  readonly #options: LeaderDutiesOptions
  /** The term whose duties are running. */
  #term: Term | undefined
  #changing: Promise<void> = Promise.resolve()
  #timer: Timer | undefined
  #closed = false

  constructor(options: LeaderDutiesOptions) {
    this.#options = options
  }

  /** Starts following the elections. Throws if a single server cannot start a duty; one of several servers retries later. */
  async begin(): Promise<void> {
    const { leadership } = this.#options
    if (leadership.term?.number === 0) await this.#follow()
    else {
      this.#change()
      await this.#changing
    }
    leadership.onChange(() => this.#change())
  }

  /** Resolves when the duties of the current term have started. */
  settled(): Promise<void> {
    return this.#changing
  }

  async close(): Promise<void> {
    this.#closed = true
    this.#timer?.cancel()
    await this.#changing
    await this.#stop()
    await this.#options.leadership.resign()
  }

  #change(): void {
    const { clock, logger } = this.#options
    this.#timer?.cancel()
    this.#changing = this.#changing
      .then(() => this.#follow())
      .catch((error: unknown) => {
        const text = 'failed to start some leader tasks; retrying'
        logger.error({ error: messageOf(error) }, text)
        if (!this.#closed) this.#timer = clock.after(retryMs, () => this.#change())
      })
  }

  async #follow(): Promise<void> {
    const { leadership, duties, reached, logger } = this.#options
    const term = this.#closed ? undefined : leadership.term
    if (term === this.#term) return
    await this.#stop()
    if (!term) return
    this.#term = term
    try {
      // Wait for the former leader's writes, which all have lower revisions than the election.
      await reached(term.number)
      logger.info('this server is now the leader')
      for (const duty of duties) await duty.start(term)
    } catch (error) {
      await this.#stop()
      throw error
    }
  }

  async #stop(): Promise<void> {
    if (!this.#term) return
    this.#term = undefined
    for (const duty of this.#options.duties.toReversed()) await duty.stop()
  }
}
