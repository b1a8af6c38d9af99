/** Mutual exclusion between processes for a few system calls. The lock is a directory, and a waiting process blocks. */
import { mkdirSync, rmdirSync } from 'node:fs'

/** A holder counts as dead after this time. It is longer than the 100 ms for which a CPU limit may stop a process. */
const staleMs = 250
const pollMs = 0.2
const sleeper = new Int32Array(new SharedArrayBuffer(4))

export function withBriefLock(path: string, run: () => void): void {
  const staleAtMs = performance.now() + staleMs
  while (!succeeds(() => mkdirSync(path), 'EEXIST') && performance.now() < staleAtMs) Atomics.wait(sleeper, 0, 0, pollMs)
  try {
    run()
  } finally {
    succeeds(() => rmdirSync(path), 'ENOENT')
  }
}

function succeeds(call: () => void, expectedCode: string): boolean {
  try {
    call()
    return true
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === expectedCode) return false
    throw error
  }
}
