/**
 * The directories in which a host allows access logs. The path and format of a log come from the cluster's configuration, so the host's
 * environment restricts where it may be written.
 */
import { lstatSync, realpathSync } from 'node:fs'
import { delimiter, dirname, isAbsolute, join, normalize, sep } from 'node:path'

export const accessLogVariable = 'ISTHMUS_ACCESS_LOG_DIRS'
const usualDirectories = ['/var/log/isthmus', '/var/log/consul', '/var/log/envoy']

export function accessLogDirectories(env: NodeJS.ProcessEnv): string[] {
  // systemd sets LOGS_DIRECTORY for a unit with LogsDirectory=.
  const named = env[accessLogVariable]?.split(delimiter) ?? [...usualDirectories, ...(env['LOGS_DIRECTORY']?.split(':') ?? [])]
  return named.filter(each => isAbsolute(each))
}

/**
 * Checks the path of a log file that another process will open, perhaps in another file system. Symbolic links are detected only if this
 * process sees them.
 */
export function isAllowedLogPath(path: string, directories: readonly string[]): boolean {
  if (['/dev/stdout', '/dev/stderr', '/dev/null'].includes(path)) return true
  if (path.split(/[/\\]/).includes('..')) return false
  return directories.some(each => normalize(path).startsWith(join(each, sep)) && !leavesByLink(path, each))
}

function leavesByLink(path: string, directory: string): boolean {
  try {
    if (!join(realpathSync(dirname(path)), sep).startsWith(join(realpathSync(directory), sep))) return true
    return lstatSync(path).isSymbolicLink()
  } catch {
    return false
  }
}
