/**
 * `auto_reload_config`: polls the configuration files for changes. Events of the file system would miss some, because editors replace files and
 * containers mount them as links.
 */
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { systemClock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { PeriodicTask } from '../../state/lib/periodic-task.ts'

const everyMs = 1000

/** Calls `changed` after a change, once the files were the same at two polls in a row. */
export function watchConfigFiles(paths: readonly string[], changed: () => void, logger: Logger): PeriodicTask {
  let known = signatureOf(paths)
  let seen = known
  return new PeriodicTask({ everyMs, clock: systemClock, logger }, () => {
    const now = signatureOf(paths)
    const isSettled = now === seen
    seen = now
    if (!isSettled || now === known) return
    known = now
    changed()
  })
}

function signatureOf(paths: readonly string[]): string {
  return paths.flatMap(path => [...filesOf(path)]).join('\n')
}

function* filesOf(path: string): Iterable<string> {
  try {
    const stat = statSync(path)
    if (stat.isDirectory()) {
      for (const name of readdirSync(path).sort()) {
        const file = statSync(join(path, name), { throwIfNoEntry: false })
        if (file?.isFile()) yield `${name} ${file.ino} ${file.size} ${file.mtimeMs}`
      }
    } else yield `${path} ${stat.ino} ${stat.size} ${stat.mtimeMs}`
  } catch {
    yield `${path} is missing`
  }
}
