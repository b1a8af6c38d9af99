/** Reads CPU time and resident memory of a process and its descendants from /proc. Linux only. */
import { readdirSync, readFileSync } from 'node:fs'

/** Unit of times in /proc/PID/stat; 100 per second on all Linux systems that Node supports. */
const ticksPerSecond = 100

export function hasProc(): boolean {
  try {
    return statOf(process.pid) !== undefined
  } catch {
    return false
  }
}

/** The process and its descendants; nginx, for example, works in a child process. */
export function tree(pid: number): number[] {
  if (!hasProc()) return [pid]
  const parents = new Map<number, number[]>()
  for (const name of readdirSync('/proc')) {
    if (!/^\d+$/.test(name)) continue
    const stat = statOf(Number(name))
    if (stat) parents.set(stat.parent, [...(parents.get(stat.parent) ?? []), Number(name)])
  }
  const found = [pid]
  for (let i = 0; i < found.length; i++) found.push(...(parents.get(found[i]!) ?? []))
  return found
}

/** User and system time of all threads of a process and its descendants, in microseconds. */
export function cpuMicros(pid: number): number {
  return tree(pid).reduce((sum, each) => sum + (scheduledMicros(each) ?? ((statOf(each)?.ticks ?? 0) * 1e6) / ticksPerSecond), 0)
}

export function isNode(pid: number): boolean {
  return /^(?:node|isthmus|MainThread)/.test(read(`/proc/${pid}/comm`) ?? '')
}

/** Resident memory of a process and its descendants. */
export function residentBytes(pid: number): number {
  return tree(pid).reduce((sum, each) => {
    const status = read(`/proc/${each}/status`)
    return sum + Number(/^VmRSS:\s+(\d+) kB$/m.exec(status ?? '')?.[1] ?? 0) * 1024
  }, 0)
}

/**
 * CPU time in nanoseconds instead of the 10 ms ticks of /proc/PID/stat, because a round with 200 requests a second only has a few ticks. Threads that have ended
 * are missing, but no measured proxy ends any.
 */
function scheduledMicros(pid: number): number | undefined {
  let sum = 0
  try {
    for (const thread of readdirSync(`/proc/${pid}/task`)) {
      const line = read(`/proc/${pid}/task/${thread}/schedstat`)
      if (line === undefined) return undefined
      sum += Number(line.slice(0, line.indexOf(' '))) / 1000
    }
  } catch {
    return undefined
  }
  return sum
}

function statOf(pid: number): { parent: number; ticks: number } | undefined {
  const line = read(`/proc/${pid}/stat`)
  if (line === undefined) return undefined
  // The second field is a name in parentheses, which may contain spaces and parentheses. utime and stime are fields 14 and 15.
  const fields = line.slice(line.lastIndexOf(')') + 2).split(' ')
  return { parent: Number(fields[1]), ticks: Number(fields[11]) + Number(fields[12]) }
}

/** Undefined if the process has ended. */
function read(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return undefined
  }
}
