/** Reads the file or the directory of `isthmus apply`. It asks no agent. */
import { readFile, readdir, realpath, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { messageOf } from '../../../lib/errors.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { versionOfFiles } from '../../lib/poll-files.ts'
import { decodeText } from '../../../lib/text/text-file.ts'
import type { ListedFile, Listing } from '../../../wire/sharing/apply.ts'
import { parseAccessFile } from './access-file.ts'
import { findSkipped } from './skipped-files.ts'

/** The record of a host must fit into one transaction of the store, which allows about this many items. */
export const applyLimits = { fileBytes: 256 * 1024, items: 3000 } as const

/**
 * Never rejects. A mistake in one file of a directory is that file's `error`, and any other one is that of the listing. Adds the files that
 * the items refer to, such as those of `app-ca`, to `referenced`.
 */
export async function readListing(path: string, referenced = new Set<string>()): Promise<Listing & { skipped: string[] }> {
  const skipped = await skippedAt(path)
  const refused = (error: string) => ({ path, error, files: [], skipped })
  const paths = await filesAt(path).catch((error: unknown) => `${path} cannot be read: ${messageOf(error)}`)
  if (typeof paths === 'string') return refused(paths)
  if (paths.length === 0) return refused(`${path} has no *.yaml or *.yml file. To withdraw all that it has listed, add one with: apps: []`)
  const files: ListedFile[] = []
  let items = 0
  for (const each of paths) {
    const file = await readAccessFile(each, referenced)
    if (each === path && file.error !== undefined) return refused(file.error)
    items += Math.max(
      1,
      file.apps.reduce((sum, app) => sum + app.shares.length, file.imports.length),
    )
    if (items > applyLimits.items)
      return refused(`${path} lists more than ${applyLimits.items} shares and imports. Manage the others by command.`)
    files.push(file)
  }
  return { path, files, skipped }
}

/** Returns `path` itself, or the YAML files in it. A mounted ConfigMap has links to its files, beside hidden directories. */
export async function filesAt(path: string): Promise<string[]> {
  if (!(await stat(path)).isDirectory()) return [path]
  const names = (await readdir(path)).filter(name => /^[^.].*\.ya?ml$/s.test(name))
  return names.sort().map(name => join(path, name))
}

/** Returns the entries of a directory that seem to be meant for it, but are not read. Never rejects. */
export async function skippedAt(path: string): Promise<string[]> {
  return findSkipped(path, await filesAt(path).catch(() => []), readSource)
}

async function readSource(path: string): Promise<string> {
  const stats = await stat(path)
  if (!stats.isFile() || stats.size > applyLimits.fileBytes)
    throw new Error(`it must be a regular file of at most ${applyLimits.fileBytes / 1024} KiB`)
  return decodeText(await readFile(path), 'the file')
}

async function readAccessFile(path: string, referenced: Set<string>): Promise<ListedFile> {
  const failed = (error: string) => ({ path, error: visible(error), apps: [], imports: [] })
  let source: string
  try {
    source = await readSource(path)
  } catch (error) {
    return failed(`${path} cannot be read: ${messageOf(error)}`)
  }
  return parseAccessFile(source, path, referenced).catch((error: unknown) => failed(messageOf(error)))
}

/** Returns a text that changes whenever a file is written, replaced, added or removed, or a link to `path` is switched. */
export async function versionOf(path: string, referenced: Iterable<string>): Promise<string> {
  try {
    const files = [...(await filesAt(path)).slice(0, applyLimits.items + 1), ...referenced]
    return [path, await realpath(path), await versionOfFiles(files)].join('\n')
  } catch (error) {
    return messageOf(error)
  }
}
