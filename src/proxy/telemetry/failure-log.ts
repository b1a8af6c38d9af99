/**
 * Logs failed and denied requests. The first failure of an upstream with a given cause is logged at once; repetitions are counted and logged
 * together every ten seconds. Successful requests cost nothing here.
 */
import { formatDuration } from '../../lib/duration.ts'
import type { Logger } from '../../lib/log.ts'
import type { RequestAttempts, TimeLimit } from '../../mesh/balance/request-attempts.ts'
import type { Outcome } from '../http1/request-handler.ts'
import { defaultHttp1Limits } from '../http1/limits.ts'
import { visible } from '../../lib/text/escaped-text.ts'
import type { Cause, RequestRecord } from './request-record.ts'

const intervalMs = 10_000
/** The maximum number of tracked combinations of upstream and cause. */
const maxCauses = 1024

/** For each timeout, the name of the setting that configures it. */
export type TimeSettings = Readonly<Record<TimeLimit, string>>

export class FailureLog {
  readonly #logger: Logger
  /** Failures since the last line, by upstream and cause. */
  readonly #counts = new Map<string, number>()

  constructor(logger: Logger) {
    this.#logger = logger
  }

  /** Logs or counts one failure. The first log line includes the fields of `record`, which must have ended. */
  report(level: 'info' | 'warn', upstream: string, text: string, record?: RequestRecord): void {
    const key = `${upstream}\0${text}`
    if (this.#isFirst(key)) this.#log(level, upstream, text, key, 1, record?.connection.recorder.fieldsOf(record))
  }

  /** Logs or counts a refused client. Only the first log line includes `fields`, so they may hold text that the client has chosen. */
  reportRefusal(text: string, fields: object): void {
    if (this.#isFirst(text)) this.#log('warn', '', text, text, 1, fields)
  }

  /** Returns true if the failure must be logged now. A repetition is counted instead. */
  #isFirst(key: string): boolean {
    const count = this.#counts.get(key)
    if (count !== undefined) this.#counts.set(key, count + 1)
    return count === undefined && this.#counts.size < maxCauses
  }

  #log(level: 'info' | 'warn', upstream: string, text: string, key: string, count: number, fields?: object): void {
    this.#logger[level]({ ...(upstream === '' ? {} : { upstream }), ...fields, count }, visible(text))
    this.#counts.set(key, 0)
    const timer = setTimeout(() => {
      const more = this.#counts.get(key)!
      if (more === 0) this.#counts.delete(key)
      else this.#log(level, upstream, text, key, more)
    }, intervalMs)
    timer.unref()
  }
}

/** Returns the timeout that ended a request. Call this before ending the attempts. */
export function limitReached(attempts: RequestAttempts): ReturnType<RequestAttempts['limitReached']> {
  return attempts.limitReached(performance.now(), defaultHttp1Limits.requestTimeoutMs, defaultHttp1Limits.bodyIdleTimeoutMs)
}

/** Describes a request that got no response from `server`. Must be called before the attempts are ended. */
export function failureText(server: string, { reason }: Outcome, attempts: RequestAttempts, settings: TimeSettings): string {
  if (reason !== 'timeout') return `a call to ${server} failed: ${reason}`
  const { limit, ms } = limitReached(attempts)
  const what = limit === 'idle' ? 'was idle for' : 'was not answered within'
  return `a call to ${server} ${what} ${formatDuration(ms)}: ${settings[limit]} sets this limit`
}

/** The last cause is reused while it stays equal, because call descriptions are cached by the object identity of their cause. */
let lastTimeout: Cause | undefined

export function timeoutCause(attempts: RequestAttempts, setBy: TimeSettings): Cause {
  const { limit, ms } = limitReached(attempts)
  const detail = `${formatDuration(ms)}: ${setBy[limit]}`
  if (lastTimeout?.detail !== detail) lastTimeout = { reason: 'timeout', detail }
  return lastTimeout
}
