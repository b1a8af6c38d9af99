/** The flag `--apply` of `isthmus up`. The agent follows later changes (agent/operations/apply/follow-files.ts). */
import { isAbsolute } from 'node:path'
import { readListing } from '../../../agent/operations/apply/read-files.ts'
import { messageOf } from '../../../lib/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { printNotes } from '../../known-names.ts'
import { absolutePath, isSameTarget, printApplied, readAndWarn, requestApply } from '../sharing/apply.ts'
import type { Phases, Up } from './step.ts'

/** EX_TEMPFAIL of sysexits.h: the host runs, but an item of its file is not applied. scripts/release/hooks.sh tests for it. */
export const unappliedExitCode = 75

export async function followedFileStep(up: Up<{ apply?: string | false }>): Promise<Phases> {
  const { host, runner, flags, context, former } = up
  const path = flags.apply === undefined ? former.apply : flags.apply === false ? undefined : absolutePath(flags.apply, context)
  host.settings.apply = path
  // sudo removes $PWD, so a link in the working directory's path cannot be known.
  if (flags.apply && !isAbsolute(flags.apply) && !isSameTarget(context.env['PWD'] ?? '/', '.'))
    printNotes(context, [`this host follows ${path}. To follow a symbolic link that leads there, give --apply the link's absolute path.`])
  if (path !== undefined) {
    try {
      const { error, files } = await readListing(path)
      if (error !== undefined) throw new UserError(error)
      for (const file of files) if (file.error === undefined) runner.demandReadable(file.path)
    } catch (error) {
      if (flags.apply) up.fail(error)
      else up.warn(error)
      return {}
    }
  }
  const apply = async () => {
    const call = { client: host.client(), sameAgent: '' }
    if (path !== undefined) printApplied(await requestApply(call, { listing: await readAndWarn(path, context) }), context)
    else if (former.apply) await requestApply(call, {})
  }
  // A failed item must not undo the host, because its invitation is used up.
  const onFailure = (error: unknown) => {
    if (runner.isSupervisor) return up.warn(error)
    throw new UserError(`${messageOf(error)}\n${host.settings.name} is up, and retries that.`, unappliedExitCode, { cause: error })
  }
  return { finish: () => apply().catch(onFailure) }
}
