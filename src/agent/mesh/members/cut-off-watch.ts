/**
 * Sends a server's client agents to other servers while it is cut off from the shared store or from the leader. Without the store, the
 * server would serve stale data and could not write the agents' registrations; without the leader, it could not renew sessions. If the
 * other servers are cut off as well, or do not respond, the agents stay, because stale data are better than none.
 */
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import type { ServerView } from './server-view.ts'

export interface CutOffWatchOptions {
  view: Pick<ServerView, 'isCutOff'>
  /** Why this server cannot reach the leader; undefined if it can. */
  leaderProblem?: () => string | undefined
  /** True if another server responds and is not cut off. */
  isOtherBetter: () => Promise<boolean>
  /** Closes the connections of all nodes and refuses new ones. Called without a reason, it accepts them again. */
  refuse: (reason: string | undefined) => void
  clock: Clock
  logger: Logger
}

const beatMs = 250
const storeProblem = 'this server is cut off from the store of the cluster; other servers are not'

export class CutOffWatch {
  readonly #options: CutOffWatchOptions
  #wasCutOff = false
  #isRefusing = false
  readonly #task: PeriodicTask

  constructor(options: CutOffWatchOptions) {
    this.#options = options
    this.#task = new PeriodicTask({ everyMs: beatMs, clock: options.clock, logger: options.logger }, stopped => this.#beat(stopped))
  }

  close(): void {
    this.#task.stop()
  }

  #problem(): string | undefined {
    const { view, leaderProblem } = this.#options
    return view.isCutOff ? storeProblem : leaderProblem?.()
  }

  async #beat(stopped: AbortSignal): Promise<void> {
    const { isOtherBetter, refuse, logger } = this.#options
    const problem = this.#problem()
    const isCutOff = problem !== undefined
    // Act only after two failed checks in a row: at the first check after a process pause, the store has had no time to respond.
    const isSure = isCutOff && this.#wasCutOff
    this.#wasCutOff = isCutOff
    if (isCutOff ? !isSure || this.#isRefusing : !this.#isRefusing) return
    if (isCutOff && !(await isOtherBetter())) return
    if (stopped.aborted || (this.#problem() !== undefined) !== isCutOff) return
    this.#isRefusing = isCutOff
    refuse(problem)
    if (problem === storeProblem) logger.error('this server is cut off from the store; its nodes are sent to other servers')
    else if (isCutOff) logger.error({ problem }, 'this server cannot reach the leader; its nodes are sent to other servers')
    else logger.info('this server has reconnected to the others, and accepts client agents')
  }
}
