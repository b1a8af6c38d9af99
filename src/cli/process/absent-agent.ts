/**
 * Handles the start of a proxy whose agent is unreachable and which has no cached configuration: retries for a short time, then fails with
 * advice about `--cache-dir`.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { isNothingAnswers } from '../../api-client/errors.ts'
import { UserError } from '../../lib/user-error.ts'

/**
 * How long to retry. The wait lets an agent that was started together with the proxy come up. It also keeps the proxy from failing so fast
 * that a process supervisor stops restarting it.
 */
const timeoutMs = 10_000
const pauseMs = 250

export interface Waiting {
  /** The value of --cache-dir, which selects the advice in the error. */
  cacheDir: string | undefined
  /** Called once, with a message that the proxy is waiting for its agent. */
  say: (text: string) => void
  isEnding?: () => boolean
}

/** Retries `ask` for up to `timeoutMs` while the agent is unreachable. Other errors are thrown at once. */
export async function withStartingAgent<T>(ask: () => Promise<T>, { cacheDir, say, isEnding }: Waiting): Promise<T> {
  const endMs = performance.now() + timeoutMs
  for (let isFirst = true; ; isFirst = false) {
    try {
      return await ask()
    } catch (error) {
      if (!(error instanceof UserError) || !isNothingAnswers(error)) throw error
      if (performance.now() >= endMs || isEnding?.()) throw withCacheAdvice(error, cacheDir)
      if (isFirst) say(`no agent answers; waiting ${timeoutMs / 1000} s for one to start`)
    }
    await delay(pauseMs)
  }
}

function withCacheAdvice(error: UserError, cacheDir: string | undefined): UserError {
  const advice = cacheDir
    ? `--cache-dir ${cacheDir} has no plan of this proxy yet, or only a damaged one: this start needs the agent.`
    : 'With --cache-dir DIR, a proxy that has run once starts while its agent is down.'
  return new UserError(`${error.message}\n${advice}`, error.exitCode, { cause: error })
}
