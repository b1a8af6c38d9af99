/**
 * Ends the processes of a benchmark and removes its directory, however it ends. It handles signals itself, because a signal to npm alone would leave the processes
 * running.
 */
import { tree } from './process.ts'
import type { Running } from '../../test/support/processes.ts'
import { temporaryDirectory } from '../../test/support/temporary-directory.ts'

const running = new Set<Running>()

// Before the directories are removed.
process.prependListener('exit', () => {
  for (const { child } of running) killAll(child.pid!)
})
for (const [signal, code] of [
  ['SIGINT', 130],
  ['SIGTERM', 143],
] as const)
  process.once(signal, () => process.exit(code))

/** Including its children, such as nginx's workers, which would continue otherwise. */
function killAll(pid: number): void {
  for (const each of tree(pid)) {
    try {
      process.kill(each, 'SIGKILL')
    } catch {
      // The process has already ended.
    }
  }
}

/** Ends at the latest with this process. */
export function endsWithUs(started: Running): Running {
  running.add(started)
  started.child.once('exit', () => running.delete(started))
  return started
}

/** If `run` fails, ends the processes that it has started. */
export async function wholly<T>(run: () => Promise<T>): Promise<T> {
  const before = new Set(running)
  try {
    return await run()
  } catch (error) {
    await Promise.all([...running].filter(each => !before.has(each)).map(each => each.stop()))
    throw error
  }
}

export function scratchDirectory(): string {
  return temporaryDirectory('bench')
}
