/** The directories in which a host allows access logs. Path and format come from the cluster, so the environment of the host has the last word. */
import { lstatSync, realpathSync } from 'node:fs'
import { delimiter, dirname, isAbsolute, join, normalize, sep } from 'node:path'

export const accessLogVariable = 'ISTHMUS_ACCESS_LOG_DIRS'
const usualDirectories = ['/var/log/isthmus', '/var/log/consul', '/var/log/envoy']

export function accessLogDirectories(env: NodeJS.ProcessEnv): string[] {
  // systemd sets LOGS_DIRECTORY for a unit with LogsDirectory=.
  const named = env[accessLogVariable]?.split(delimiter) ?? [...usualDirectories, ...(env['LOGS_DIRECTORY']?.split(':') ?? [])]
  return named.filter(each => isAbsolute(each))
}

/** For a file that another process opens, perhaps in another file system. Links are found only if this process sees them. */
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
