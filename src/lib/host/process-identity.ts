/** Identifies processes by more than a pid, because the pid of a process that ended is given to another one. */
import { readFileSync, readlinkSync } from 'node:fs'

/** Returns an id of the current boot and pid namespace. Two processes with the same id see the same pids. Empty without /proc. */
export function pidRealm(): string {
  try {
    return `${readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()}/${readlinkSync('/proc/self/ns/pid')}`
  } catch {
    return ''
  }
}

/** Start time of a process in ticks since boot, which differs when a pid is reused. Empty without /proc. */
export function startOfProcess(pid: number | 'self'): string {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
    // Field 2 is the command in parentheses and may contain spaces; field 22 is the start time.
    return stat.slice(stat.lastIndexOf(')') + 2).split(' ')[19] ?? ''
  } catch {
    return ''
  }
}

export function processExists(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return true
  } catch (error) {
    // EPERM: the process exists and belongs to another user.
    return (error as NodeJS.ErrnoException).code === 'EPERM'
  }
}

/** Returns a text that begins with the pid, and that no other process has. Without /proc, it holds only the pid. */
export function processIdentity(pid: number): string {
  return `${pid} ${startOfProcess(pid)} ${pidRealm()}`
}
