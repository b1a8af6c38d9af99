/** Answers the questions of a server (wire/proxies/proxy-queries.ts), each once. */
import type { Logger } from '../../lib/log.ts'
import type { InternalClient } from '../../api-client/internal-client.ts'
import { messageOf } from '../../lib/errors.ts'
import { recentWarnings } from '../../lib/log.ts'
import { createRegistry, readMetrics } from '../../lib/metrics.ts'
import { isObject } from '../../lib/shape.ts'
import { buildName } from '../../lib/version.ts'
import { type ProcessLog, ProxyQuery, answerPath } from '../../wire/proxies/proxy-queries.ts'
import type { ProxyMetrics } from '../telemetry/metrics.ts'
import { probeEndpoints } from './endpoint-probe.ts'

interface QueryAnswersOptions {
  agent: InternalClient
  kind: string
  metrics: ProxyMetrics
  logger: Logger
  signal: AbortSignal
}

export class QueryAnswers {
  readonly #options: QueryAnswersOptions
  #seen: readonly string[] = []

  constructor(options: QueryAnswersOptions) {
    this.#options = options
  }

  /** Called for each `sync` line, with its `asks.queries`. */
  onSync(queries: unknown): void {
    if (!isObject(queries)) return
    for (const [id, query] of Object.entries(queries)) if (!this.#seen.includes(id)) void this.#send(id, query)
    this.#seen = Object.keys(queries)
  }

  async #send(id: string, query: unknown): Promise<void> {
    const { agent, logger, signal } = this.#options
    try {
      await agent.put(answerPath(id), await this.#answer(ProxyQuery.parse(query)), signal)
    } catch (error) {
      logger.debug({ error: messageOf(error) }, 'failed to answer a query of the server')
    }
  }

  async #answer(query: ProxyQuery): Promise<object> {
    const { kind, metrics, logger } = this.#options
    if (query.kind === 'probe') return probeEndpoints(query.probe, query.testsSize)
    if (query.kind === 'app-route') return { route: await metrics.gauges.appRoute?.testRoute() }
    if (query.kind === 'log')
      return { role: kind, pid: process.pid, version: buildName, lines: recentWarnings(logger) } satisfies ProcessLog
    const own = await metrics.read()
    const lacksProcess = query.withProcess && !own.some(each => each.name.startsWith('process_'))
    return {
      own: own.filter(each => each.values.length > 0),
      process: lacksProcess ? await readMetrics(createRegistry(kind), { component: kind }) : [],
    }
  }
}
