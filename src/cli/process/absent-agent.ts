/** What a proxy does at its start when no agent answers and it has no cached plan: it waits a little, then fails and names `--cache-dir`. */
import { setTimeout as delay } from 'node:timers/promises'
import { isNothingAnswers } from '../../api-client/errors.ts'
import { UserError } from '../../lib/user-error.ts'

/** Enough for an agent that starts at the same time. And supervisors give up on a program that fails at once, again and again. */
const patienceMs = 10_000
const pauseMs = 250

export interface Waiting {
  /** The value of the flag. */
  cacheDir: string | undefined
  /** Told once that the proxy waits. */
  say: (text: string) => void
  isEnding?: () => boolean
}

/** Repeats `ask` while nothing answers. */
export async function withStartingAgent<T>(ask: () => Promise<T>, { cacheDir, say, isEnding }: Waiting): Promise<T> {
  const endMs = performance.now() + patienceMs
  for (let isFirst = true; ; isFirst = false) {
    try {
      return await ask()
    } catch (error) {
      if (!(error instanceof UserError) || !isNothingAnswers(error)) throw error
      if (performance.now() >= endMs || isEnding?.()) throw withCacheAdvice(error, cacheDir)
      if (isFirst) say(`no agent answers; waiting ${patienceMs / 1000} s for one to start`)
    }
    await delay(pauseMs)
  }
}

function withCacheAdvice(error: UserError, cacheDir: string | undefined): UserError {
  const advice = cacheDir
    ? `--cache-dir ${cacheDir} has no plan of this proxy yet: its first start needs the agent.`
    : 'With --cache-dir DIR, a proxy that has run once starts while its agent is down.'
  return new UserError(`${error.message}\n${advice}`, error.exitCode, { cause: error })
}
