/** Checks the permissions of the files that the units of `isthmus up` use. */
import { realpathSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isHidden } from './installation.ts'

const withParents = (path: string): string[] => (path === '/' ? [] : [...withParents(dirname(path)), path])

/** The agent's unit has its own user, and no access to home directories. */
export function demandReadableByUnits(path: string): void {
  const paths = [path, realpathSync(path)]
  const refusal = (advice: string) => new UserError(`The units cannot read ${path}. ${advice}`)
  if (paths.some(isHidden)) throw refusal(`Put it where they can: install -D -m 644 ${shellWord(path)} /etc/isthmus/access.yaml`)
  const closed = [...new Set(paths.flatMap(withParents))].filter(isOnlyForRoot)
  if (closed.length > 0) throw refusal(`Move it, or run: chmod o+rX ${closed.map(each => shellWord(each)).join(' ')}`)
}

/** The unit of `--dns` runs Node and the program as root, so whoever can replace one of them could become root. */
export function demandOnlyRootWrites(node: string, program: string): void {
  const paths = [node, realpathSync(node), program, join(dirname(program), 'program', 'commands.cjs')].flatMap(withParents)
  const open = paths.find(path => {
    const { uid, gid, mode } = statSync(path)
    const isSticky = (mode & 0o1000) !== 0
    // Debian lets the group staff, which counts as root, write to /usr/local.
    const isGroupOpen = (mode & 0o020) !== 0 && gid !== 0 && !path.startsWith('/usr/local')
    return uid !== 0 || (!isSticky && ((mode & 0o002) !== 0 || isGroupOpen))
  })
  if (open)
    throw new UserError(
      `--dns starts isthmus as root at each boot, but another user can change ${open}. Install isthmus from its .deb, .rpm or archive, or with a Node that belongs to root.`,
    )
}

/** A group other than root's may be the agent's. If it is not, `status` reports the file. */
function isOnlyForRoot(path: string): boolean {
  const stats = statSync(path)
  const [ofGroup, ofOthers] = stats.isDirectory() ? [0o010, 0o001] : [0o040, 0o004]
  return (stats.mode & (ofOthers | (stats.gid === 0 ? 0 : ofGroup))) === 0
}
