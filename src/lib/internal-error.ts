/** Logs errors that are faults of isthmus itself, with their stack. Each request may hit the same fault, so repetitions are counted instead. */
import { messageOf } from './errors.ts'
import type { Logger } from './log.ts'
import { TokenBucket } from './time/token-bucket.ts'

const limits = new WeakMap<object, Map<string, { rate: TokenBucket; suppressed: number }>>()

/**
 * Logs "internal error while <doing>"; `doing` must be a constant text. For each such text, the first three errors are logged at once, and
 * then one every ten seconds.
 */
export function logInternalError(logger: Pick<Logger, 'error'>, error: unknown, doing: string, fields?: object): void {
  const sites = limits.get(logger) ?? limits.set(logger, new Map()).get(logger)!
  const site = sites.get(doing) ?? sites.set(doing, { rate: new TokenBucket(3, 0.1), suppressed: 0 }).get(doing)!
  if (!site.rate.take(performance.now())) return void (site.suppressed += 1)
  const { stack } = (error ?? {}) as Partial<Error>
  logger.error({ ...fields, error: messageOf(error), stack, suppressed: site.suppressed || undefined }, `internal error while ${doing}`)
  site.suppressed = 0
}
