/**
 * Reports to the agent, if it asks, the callers that no intention matches, so that operators can write the missing intentions. A caller
 * that keeps calling is reported again every 30 s, because the agent loses the reports when it restarts.
 */
import { systemClock, type Clock } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { internalApi } from '../../wire/proxies/internal-api.ts'
import { abortAfter } from '../../lib/time/abort.ts'
import type { InternalClient } from '../../api-client/internal-client.ts'

const limits = { callers: 1000, timeoutMs: 3000, repeatMs: 30_000 } as const

interface DefaultCallsOptions {
  agent: Pick<InternalClient, 'put'>
  proxyId: string
  /** At a terminating gateway: the linked service. */
  service?: string
  logger: Logger
  signal: AbortSignal
  clock?: Clock
}

export class DefaultCalls {
  readonly #options: DefaultCallsOptions
  readonly #clock: Clock
  #defaultAction = ''
  /** When each caller was last reported (monotonic). */
  readonly #reported = new Map<string, number>()

  constructor(options: DefaultCallsOptions) {
    this.#options = options
    this.#clock = options.clock ?? systemClock
  }

  /**
   * Reports a caller, unless it was reported recently. `defaultAction` is the decision for the call. When that changes, the agent discards
   * its reports, so all callers are reported again.
   */
  note(caller: string, defaultAction: string): void {
    if (defaultAction !== this.#defaultAction) this.forget()
    this.#defaultAction = defaultAction
    const nowMs = this.#clock.monotonicMs()
    const reportedMs = this.#reported.get(caller)
    if (reportedMs === undefined ? this.#reported.size >= limits.callers : nowMs - reportedMs < limits.repeatMs) return
    this.#reported.set(caller, nowMs)
    void this.#report(caller)
  }

  /** Forgets which callers were reported. Call it when the agent no longer asks for reports, so that it gets all callers if it asks again. */
  forget(): void {
    this.#reported.clear()
  }

  async #report(caller: string): Promise<void> {
    const { agent, proxyId, service, logger, signal } = this.#options
    try {
      await agent.put(internalApi.defaultCall(proxyId), { Caller: caller, Service: service }, abortAfter(signal, limits.timeoutMs))
    } catch (error) {
      this.#reported.delete(caller)
      logger.debug(
        { error: messageOf(error) },
        'failed to report a call that no intention matches to the agent; retrying at the next such call',
      )
    }
  }
}
