/**
 * Passes inherited state that Node cannot pass on, LISTEN_PID and an ignored SIGHUP, to the program of `isthmus run`. A shell sets that
 * state and then execs the program.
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
 * Node does not reveal that SIGHUP was ignored at its start, so this looks for another trace of nohup: it replaces a terminal on standard
 * input with /dev/null, opened write-only.
 */
function isUnderNohup(): boolean {
  try {
    const flags = Number.parseInt(/^flags:\s*(\d+)/m.exec(readFileSync('/proc/self/fdinfo/0', 'latin1'))![1]!, 8)
    return (flags & constants.O_WRONLY) !== 0 && readlinkSync('/proc/self/fd/0') === '/dev/null'
  } catch {
    return false
  }
}
