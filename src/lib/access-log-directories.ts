/** The directories in which a host allows access logs. Path and format come from the cluster, so the environment of the host has the last word. */
import { delimiter, isAbsolute, join, normalize, sep } from 'node:path'

export const accessLogVariable = 'ISTHMUS_ACCESS_LOG_DIRS'
const usualDirectories = ['/var/log/isthmus', '/var/log/consul', '/var/log/envoy']

export function accessLogDirectories(env: NodeJS.ProcessEnv): string[] {
  // systemd sets LOGS_DIRECTORY for a unit with LogsDirectory=.
  const named = env[accessLogVariable]?.split(delimiter) ?? [...usualDirectories, ...(env['LOGS_DIRECTORY']?.split(':') ?? [])]
  return named.filter(each => isAbsolute(each))
}

/** Decides by the text alone, for a file that another process opens, perhaps in another file system. */
export function isAllowedLogPath(path: string, directories: readonly string[]): boolean {
  if (['/dev/stdout', '/dev/stderr', '/dev/null'].includes(path)) return true
  return !path.split(/[/\\]/).includes('..') && directories.some(each => normalize(path).startsWith(join(each, sep)))
}
