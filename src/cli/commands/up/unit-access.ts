/** Tells whether the agent's unit can read a file of the operator. */
import { realpathSync, statSync } from 'node:fs'
import { dirname } from 'node:path'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isHidden } from './installation.ts'

/** The agent's unit has its own user, and no access to home directories. */
export function demandReadableByUnits(path: string): void {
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
