/** The flag `--apply` of `isthmus up`. The agent follows later changes of the file (apply/follow-file.ts). */
import { realpathSync, statSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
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
  if (runner instanceof Systemd) demandReadableByUnits(path)
  return async () => printApplied(await reconcile(host.client(), path, await readAccessFile(path)), context)
}

/** The agent's unit has its own user, and no access to home directories. */
function demandReadableByUnits(path: string): void {
  const paths = [path, realpathSync(path)]
  const refusal = (advice: string) => new UserError(`The units cannot read ${path}. ${advice}`)
  if (paths.some(isHidden)) throw refusal(`Put it where they can: install -D -m 644 ${shellWord(path)} /etc/isthmus/access.yaml`)
  const withParents = (each: string): string[] => (each === '/' ? [] : [...withParents(dirname(each)), each])
  const closed = [...new Set(paths.flatMap(withParents))].filter(isOnlyForRoot)
  if (closed.length > 0) throw refusal(`Move it, or run: chmod o+rX ${closed.map(each => shellWord(each)).join(' ')}`)
}

/** A group other than root's may be the agent's. If it is not, `status` reports the file. */
function isOnlyForRoot(path: string): boolean {
  const stats = statSync(path)
  const [ofGroup, ofOthers] = stats.isDirectory() ? [0o010, 0o001] : [0o040, 0o004]
  return (stats.mode & (ofOthers | (stats.gid === 0 ? 0 : ofGroup))) === 0
}
