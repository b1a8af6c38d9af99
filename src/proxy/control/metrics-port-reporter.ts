/**
 * Reports the free port that the proxy has taken for its metrics, so that service discovery lists it. The report is repeated, because a
 * server that has taken over from a backup lacks it.
 */
import type { InternalClient } from '../../api-client/internal-client.ts'
import { systemClock, type Clock } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { abortAfter } from '../../lib/time/abort.ts'
import { internalApi } from '../../wire/proxies/internal-api.ts'

const times = { timeoutMs: 3000, retryMs: 5000, repeatMs: 60_000 } as const

interface Options {
  agent: Pick<InternalClient, 'put'>
  proxyId: string
  logger: Logger
  signal: AbortSignal
  clock?: Clock
}

export class MetricsPortReporter {
  readonly #options: Options
  /** The port of the latest report, and when the next one is due (monotonic). */
  #latest: { port: number; dueMs: number } | undefined

  constructor(options: Options) {
    this.#options = options
  }

  /** Call this for each `sync` line, with the free port that the proxy listens on, if any. */
  onSync(port: number | undefined): void {
    const { agent, proxyId, logger, signal, clock = systemClock } = this.#options
    const nowMs = clock.monotonicMs()
    if (port === undefined || (port === this.#latest?.port && nowMs < this.#latest.dueMs)) return
    const report = (this.#latest = { port, dueMs: nowMs + times.repeatMs })
    agent.put(internalApi.metricsPort(proxyId), { port }, abortAfter(signal, times.timeoutMs)).catch((error: unknown) => {
      report.dueMs = nowMs + times.retryMs
      logger.debug({ port, error: messageOf(error) }, 'failed to report the metrics port to the agent; retrying')
    })
  }
}
