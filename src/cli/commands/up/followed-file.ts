/** The flag `--apply` of `isthmus up`. The agent follows later changes of the file (apply/follow-file.ts). */
import { resolve } from 'node:path'
import { messageOf } from '../../../lib/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { recordFailures } from '../apply/applied-record.ts'
import { printApplied, readAccessFile } from '../apply/apply.ts'
import { reconcile } from '../apply/reconcile.ts'
import type { Phases, Up } from './step.ts'

/** EX_TEMPFAIL of sysexits.h: the host runs, but an item of its file is not applied. scripts/release/hooks.sh tests for it. */
export const unappliedExitCode = 75

export async function followedFileStep(up: Up<{ apply?: string | false }>): Promise<Phases> {
  const { host, runner, flags, context, former } = up
  const path = flags.apply === undefined ? former.apply : flags.apply === false ? undefined : resolve(flags.apply)
  host.settings.apply = path
  if (path !== undefined) {
    try {
      await readAccessFile(path)
      runner.demandReadable(path)
    } catch (error) {
      if (flags.apply) up.fail(error)
      else up.warn(error)
      return {}
    }
  }
  const apply = async () => {
    if (path !== undefined) printApplied(await reconcile(host.client(), path, await readAccessFile(path)), context)
    else if (former.apply) await recordFailures(host.client(), former.apply, [])
  }
  // A failed item must not undo the host, because its invitation is used up.
  const onFailure = (error: unknown) => {
    if (runner.isSupervisor) return up.warn(error)
    throw new UserError(`${messageOf(error)}\n${host.settings.name} is up, and retries that.`, unappliedExitCode, { cause: error })
  }
  return { finish: () => apply().catch(onFailure) }
}
