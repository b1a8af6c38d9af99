/** Detects that a process has become idle, and returns the memory that its start or a burst has left behind. */
import { runInNewContext } from 'node:vm'
import { v8 } from './v8.ts'

/** A process is idle if it uses less CPU than this in such a period. Health checks and heartbeats alone can take half of it. */
const idle = { seconds: 20, cpuMicros: 200_000 } as const
const growthBytes = 32 * 2 ** 20
/** A larger old generation would pause the process for too long. */
const maxOldBytes = 64 * 2 ** 20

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

/** The memory that a collection can return: the heap, and the buffers outside it. */
export function collectableBytes(): number {
  const { total_heap_size: heapBytes, external_memory: externalBytes } = v8().getHeapStatistics()
  return heapBytes + externalBytes
}

/**
 * Compacts the heap whenever the process is idle and has grown, at first beyond `settledBytes`. V8 itself collects the buffers of a burst
 * only when more are allocated.
 */
export function compactWhenIdle(settledBytes: number): void {
  const isIdle = idleMeter()
  let collect: Collect | undefined
  setInterval(() => {
    if (!isIdle() || collectableBytes() < settledBytes + growthBytes) return
    if (
      v8()
        .getHeapSpaceStatistics()
        .some(each => each.space_name === 'old_space' && each.space_used_size > maxOldBytes)
    )
      return
    collect ??= collector()
    collect({ type: 'major', flavor: 'last-resort' })
    settledBytes = collectableBytes()
  }, 1000).unref()
}
