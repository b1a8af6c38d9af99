/**
 * Logs the faults of endpoints: each combination of upstream, endpoint and cause at most once a minute. Only failures are passed to this
 * log.
 */
import { visible } from '../../lib/text/escaped-text.ts'
import type { Logger } from '../../lib/log.ts'

export const endpointLogLimits = { everyMs: 60_000, linesPerInterval: 64 } as const

export interface EndpointFault {
  upstream: string
  endpoint: string
  cause: string
  /** The error code or a similar detail, such as `ECONNREFUSED`. */
  detail?: string | undefined
}

export class EndpointLog {
  readonly #logger: Logger | undefined
  /** When each fault was logged, oldest first. */
  readonly #loggedMs = new Map<string, number>()

  constructor(logger: Logger | undefined) {
    this.#logger = logger
  }

  warn(fault: EndpointFault, text: string, nowMs = performance.now()): void {
    for (const [key, atMs] of this.#loggedMs) {
      if (nowMs - atMs < endpointLogLimits.everyMs) break
      this.#loggedMs.delete(key)
    }
    const key = `${fault.upstream}\0${fault.endpoint}\0${fault.cause}`
    if (this.#loggedMs.has(key) || this.#loggedMs.size >= endpointLogLimits.linesPerInterval) return
    this.#loggedMs.set(key, nowMs)
    this.#logger?.warn(fault, visible(text))
  }
}
