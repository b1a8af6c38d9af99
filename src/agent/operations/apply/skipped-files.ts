/** Finds the entries of an applied directory that seem to be meant for it, but are not read. A leading dot marks an entry as not meant. */
import { readdir, realpath, stat } from 'node:fs/promises'
import { basename, join } from 'node:path'

/** The search is repeated while a host follows the directory, which may be the root of a large tree. */
const limits = { results: 50, directoriesPerSubfolder: 50 } as const

const yamlName = /\.ya?ml(?![a-z])/i
const topLevelKey = /^[ \t{]*["']?(?:apps|imports)["']?[ \t]*:[ \t]*(?:$|[[#&])/m
const documentationName = /\.(?:md|rst|adoc)$/i
/** Editors, `patch` and package managers leave such copies beside a file. */
const backupSuffix = /(?:~|\.(?:bak|old|orig|save|dpkg-\w+|rpm\w+))$/

/** `files` are the paths that are read. `readText` rejects for a file that cannot be an access file. */
export async function findSkipped(directory: string, files: string[], readText: (path: string) => Promise<string>): Promise<string[]> {
  const read = new Set(files)
  // A file is read too if a link leads to it.
  const targets = new Set(await Promise.all(files.map(targetOf)))
  const isUnread = async (path: string) => !targets.has(await targetOf(path))

  const seemsMeant = async (path: string) => {
    if (await isDirectory(path)) return hasYamlFile(path, isUnread)
    if (read.has(path.replace(backupSuffix, '')) || documentationName.test(path) || !(await isUnread(path))) return false
    return yamlName.test(basename(path)) || topLevelKey.test(await readText(path).catch(() => ''))
  }

  const skipped: string[] = []
  for (const path of await visibleEntries(directory)) {
    if (!read.has(path) && (await seemsMeant(path))) skipped.push(path)
    if (skipped.length === limits.results) break
  }
  return skipped
}

/** Opens no file, because the folder may hold the agent's store, whose locks end when the process closes any descriptor of it. */
async function hasYamlFile(subfolder: string, isUnread: (path: string) => Promise<boolean>): Promise<boolean> {
  const directories = [subfolder]
  for (const directory of directories) {
    const entries = await readdir(directory, { withFileTypes: true }).catch(() => undefined)
    // A folder that cannot be listed may have such a file.
    if (!entries) return basename(directory) !== 'lost+found'
    for (const entry of entries.filter(each => isVisible(each.name))) {
      const path = join(directory, entry.name)
      if (yamlName.test(entry.name) && (await isUnread(path))) return true
      if (entry.isDirectory() && directories.length < limits.directoriesPerSubfolder) directories.push(path)
    }
  }
  return false
}

const isVisible = (name: string) => !name.startsWith('.')
const targetOf = (path: string) => realpath(path).catch(() => path)
const isDirectory = async (path: string) => (await stat(path).catch(() => undefined))?.isDirectory()

async function visibleEntries(directory: string): Promise<string[]> {
  const names = await readdir(directory).catch(() => [])
  return names
    .filter(isVisible)
    .sort()
    .map(name => join(directory, name))
}
