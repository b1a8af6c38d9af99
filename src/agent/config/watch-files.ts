/** `auto_reload_config`: reports changes of the configuration files. */
import { readdir } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from '../../lib/log.ts'
import type { PeriodicTask } from '../lib/periodic-task.ts'
import { pollFiles, versionOfFiles } from '../lib/poll-files.ts'

export function watchConfigFiles(paths: readonly string[], changed: () => void, logger: Logger): PeriodicTask {
  const readVersion = async () => versionOfFiles((await Promise.all(paths.map(filesAt))).flat())
  let known = readVersion()
  return pollFiles({ everyMs: 1000, logger }, readVersion, async version => {
    if (version === (await known)) return
    known = Promise.resolve(version)
    changed()
  })
}

async function filesAt(path: string): Promise<string[]> {
  const entries = await readdir(path, { withFileTypes: true }).catch(() => undefined)
  return entries?.flatMap(each => (each.isDirectory() ? [] : join(path, each.name))).sort() ?? [path]
}
