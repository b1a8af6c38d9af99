/** Chooses the data directory for `isthmus up` and `isthmus down`. */
import { homedir } from 'node:os'
import { join } from 'node:path'
import { standaloneInstallation } from '../../../lib/host/standalone.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CliContext } from '../../context.ts'
import { Host } from './host.ts'
import { nodePath, programPath } from './installation.ts'
import { type Supervised, supervisorOf } from './supervised.ts'
import { hasSystemd, installedDirectory } from './systemd.ts'
import { withoutHookUrls } from './hook-arguments.ts'
import { networkVariables } from './unit-environment.ts'

export const dataDirFlag = [
  '--data-dir <dir>',
  'directory of the host (ISTHMUS_DATA_DIR); default: /var/lib/isthmus, or ~/.isthmus/host in the foreground',
] as const

/** Also returns the `up --foreground` that runs the host, if there is one. */
export async function findHost(
  { dataDir, foreground }: { dataDir?: string; foreground?: boolean },
  { env }: CliContext,
): Promise<{ host: Host; supervisor: Supervised | undefined }> {
  if (process.platform === 'win32') throw new UserError('This command does not run on native Windows. Run it in WSL, or in a container.')
  if (dataDir === '') throw new UserError('--data-dir is empty. Name a directory, or leave the flag out.')
  const given = dataDir ?? env['ISTHMUS_DATA_DIR']
  const own = await open(given || join(env['HOME'] || homedir(), '.isthmus', 'host'))
  if (given || foreground || !hasSystemd() || own.supervisor) return own
  return open(installedDirectory() ?? (own.host.exists ? own.host.directory : '/var/lib/isthmus'))
}

async function open(directory: string): ReturnType<typeof findHost> {
  const host = new Host(directory)
  const supervisor = await supervisorOf(host)
  // A start that was awaited has changed the settings.
  host.load()
  return { host, supervisor }
}

/** The advised command has full paths, because sudo does not search the directories of nvm. */
export function demandRoot(alternative = ''): void {
  if (process.getuid?.() === 0) return
  const kept = networkVariables(process.env)
    .map(([name]) => name)
    .join()
  const standalone = standaloneInstallation()
  const program = standalone ? [standalone.command] : [nodePath(), programPath()]
  const command = [...(kept ? [`--preserve-env=${kept}`] : []), ...program, ...withoutHookUrls(process.argv.slice(2))]
    .map(each => shellWord(each))
    .join(' ')
  throw new UserError(`Only root can change systemd's units. ${alternative}As root: sudo ${command}`)
}
