/** The flag `--apply` of `isthmus up`. The agent follows later changes of the file (apply/follow-file.ts). */
import { realpathSync, statSync } from 'node:fs'
import { resolve } from 'node:path'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CliContext } from '../../context.ts'
import { recordFailures } from '../apply/applied-record.ts'
import { printApplied, readAccessFile } from '../apply/apply.ts'
import { reconcile } from '../apply/reconcile.ts'
import type { Host, Runner } from './host.ts'
import { isHidden } from './installation.ts'
import { Systemd } from './systemd.ts'

/** Changes the settings in memory, and throws if the file is invalid. Returns a function that applies it to the running host. */
export async function prepareFile(
  host: Host,
  runner: Runner,
  flag: string | false | undefined,
  context: CliContext,
): Promise<() => Promise<void>> {
  const former = host.settings.apply
  const path = flag === undefined ? former : flag === false ? undefined : resolve(flag)
  host.settings.apply = path
  if (path === undefined) return async () => void (former && (await recordFailures(host.client(), former, [])))
  await readAccessFile(path)
  if (runner instanceof Systemd && ([path, realpathSync(path)].some(isHidden) || (statSync(path).mode & 0o044) === 0))
    throw new UserError(
      `The units cannot read ${path}. Put it where they can: install -D -m 644 ${shellWord(path)} /etc/isthmus/access.yaml`,
    )
  return async () => printApplied(await reconcile(host.client(), path, await readAccessFile(path)), context)
}
