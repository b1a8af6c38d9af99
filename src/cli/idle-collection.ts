/** Detects that a process has become idle, and returns the memory that its start has left behind. */
import { runInNewContext } from 'node:vm'
import { v8 } from './v8.ts'

/** A process is idle if it uses less CPU than this in such a period. Health checks and heartbeats alone can take half of it. */
const idle = { seconds: 20, cpuMicros: 200_000 } as const
/** A larger heap would pause the process for too long. */
const maxCollectedBytes = 64 * 2 ** 20

export type Collect = (options?: { type: 'minor' } | { type: 'major'; flavor: 'last-resort' }) => void

/** Returns V8's `gc`, without making it a global. */
export function collector(): Collect {
  v8().setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as Collect
  v8().setFlagsFromString('--no-expose-gc')
  return collect
}

/** Returns a function that reports whether the process is idle. Call that once a second. */
export function idleMeter(): () => boolean {
  const cpuBySecond: number[] = []
  return () => {
    const { user, system } = process.cpuUsage()
    return cpuBySecond.push(user + system) > idle.seconds && user + system - cpuBySecond.shift()! < idle.cpuMicros
  }
}

/** Compacts the heap once, when the process is first idle. Node 20 has no such collection. */
export function compactWhenIdle(): void {
  if (parseInt(process.versions.node) < 22) return
  const isIdle = idleMeter()
  const timer = setInterval(() => {
    if (!isIdle()) return
    clearInterval(timer)
    if (v8().getHeapStatistics().used_heap_size < maxCollectedBytes) collector()({ type: 'major', flavor: 'last-resort' })
  }, 1000).unref()
}
