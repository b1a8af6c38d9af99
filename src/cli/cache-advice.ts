/** Names `--cache-dir` in the error of a proxy that does not start because no agent answers. */
import { isNothingAnswers } from './agent-errors.ts'
import { CliError } from './context.ts'

/** Returns the error to throw. `cacheDir` is the value of the flag. */
export function withCacheAdvice(error: unknown, cacheDir: string | undefined): unknown {
  if (!(error instanceof CliError) || !isNothingAnswers(error)) return error
  const advice = cacheDir
    ? `--cache-dir ${cacheDir} has no plan of this proxy yet: its first start needs the agent.`
    : 'With --cache-dir DIR, a proxy that has run once starts while its agent is down.'
  return new CliError(`${error.message}\n${advice}`, error.exitCode, { cause: error })
}
