/**
 * Passes two inherited settings to the program of `isthmus run`: LISTEN_PID, and that SIGHUP is ignored. Node cannot pass these on itself,
 * so a shell sets them and then execs the program.
 */
import { constants, readFileSync, readlinkSync } from 'node:fs'
import type { CliContext } from '../context.ts'

export function withShellSetUp(args: readonly string[], { env }: CliContext): readonly string[] {
  const steps = [
    // A program accepts sockets from systemd only if LISTEN_PID is its own process ID.
    ...(env['LISTEN_PID'] === String(process.pid) ? ['export LISTEN_PID=$$'] : []),
    ...(isUnderNohup() ? ["trap '' HUP"] : []),
  ]
  return steps.length === 0 ? args : ['/bin/sh', '-c', `${steps.join('; ')}; exec "$@"`, 'isthmus', ...args]
}

/**
 * Detects nohup by its effect on standard input: nohup replaces a terminal there with /dev/null, opened write-only. Node does not reveal
 * whether SIGHUP was ignored when it started.
 */
function isUnderNohup(): boolean {
  try {
    const flags = Number.parseInt(/^flags:\s*(\d+)/m.exec(readFileSync('/proc/self/fdinfo/0', 'latin1'))![1]!, 8)
    return (flags & constants.O_WRONLY) !== 0 && readlinkSync('/proc/self/fd/0') === '/dev/null'
  } catch {
    return false
  }
}
