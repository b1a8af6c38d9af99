/** Gives the program of `isthmus run` the inherited state that Node cannot pass on. A shell sets it, and then replaces itself with the program. */
import { constants, readFileSync, readlinkSync } from 'node:fs'
import type { CliContext } from '../context.ts'

export function withShellSetUp(args: readonly string[], { env }: CliContext): readonly string[] {
  const steps = [
    // A program accepts the sockets of systemd only under its own process id.
    ...(env['LISTEN_PID'] === String(process.pid) ? ['export LISTEN_PID=$$'] : []),
    ...(isUnderNohup() ? ["trap '' HUP"] : []),
  ]
  return steps.length === 0 ? args : ['/bin/sh', '-c', `${steps.join('; ')}; exec "$@"`, 'isthmus', ...args]
}

/** Node forgets which signals were ignored. But nohup also replaces a terminal as the input with /dev/null, opened for writing only. */
function isUnderNohup(): boolean {
  try {
    const flags = Number.parseInt(/^flags:\s*(\d+)/m.exec(readFileSync('/proc/self/fdinfo/0', 'latin1'))![1]!, 8)
    return (flags & constants.O_WRONLY) !== 0 && readlinkSync('/proc/self/fd/0') === '/dev/null'
  } catch {
    return false
  }
}
