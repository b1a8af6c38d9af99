/** Chooses the data directory for `isthmus up` and `isthmus down`. */
import { homedir } from 'node:os'
import { join } from 'node:path'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CliContext } from '../../context.ts'
import { programPath } from './converge.ts'
import { supervisorOf } from './foreground.ts'
import { Host } from './host.ts'
import { hasSystemd, installedDirectory } from './systemd.ts'

export const dataDirFlag = [
  '--data-dir <dir>',
  'directory of the host (ISTHMUS_DATA_DIR); default: /var/lib/isthmus, or ~/.isthmus/host in the foreground',
] as const

export function findHost({ dataDir, foreground }: { dataDir?: string; foreground?: boolean }, { env }: CliContext): Host {
  if (dataDir === '') throw new UserError('--data-dir is empty. Name a directory, or leave the flag out.')
  const given = dataDir ?? env['ISTHMUS_DATA_DIR']
  const own = new Host(given || join(env['HOME'] || homedir(), '.isthmus', 'host'))
  if (given || foreground || !hasSystemd() || supervisorOf(own)) return own
  return new Host(installedDirectory() ?? (own.exists ? own.directory : '/var/lib/isthmus'))
}

/** The advised command has full paths, because sudo does not search the directories of nvm. */
export function demandRoot(alternative = ''): void {
  if (process.getuid?.() === 0) return
  const command = [process.execPath, programPath(), ...process.argv.slice(2)].map(each => shellWord(each)).join(' ')
  throw new UserError(`Only root can change systemd's units. ${alternative}As root: sudo ${command}`)
}
