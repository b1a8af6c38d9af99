/** Polls files for changes. Events of the file system would miss some, because editors replace files and containers mount them as links. */
import { stat } from 'node:fs/promises'
import { systemClock } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import { type PeriodicOptions, PeriodicTask } from './periodic-task.ts'

/** Returns a text that changes whenever one of the files is written, replaced or removed. */
export async function versionOfFiles(paths: readonly string[]): Promise<string> {
  const versionOf = async (path: string) => {
    const { ino, size, mtimeMs, ctimeMs } = await stat(path)
    return [path, ino, size, mtimeMs, ctimeMs].join(' ')
  }
  return (await Promise.all(paths.map(path => versionOf(path).catch(messageOf)))).join('\n')
}

/**
 * Calls `onSettled` at each poll that finds the same version as the previous one. Until then a file may be half written, or only one of a
 * certificate and its key may be replaced.
 */
export function pollFiles(
  options: Omit<PeriodicOptions, 'clock'>,
  readVersion: () => Promise<string>,
  onSettled: (version: string) => Promise<void> | void,
): PeriodicTask {
  let seen: string | undefined
  return new PeriodicTask({ ...options, clock: systemClock }, async stopped => {
    const before = seen
    seen = await readVersion()
    if (seen === before && !stopped.aborted) await onSettled(seen)
  })
}
