// Directories that last until this process exits. Remove one earlier only to free disk space, after its writers have ended: otherwise the removal can fail.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

const directories: string[] = []

process.on('exit', () => {
  for (const directory of directories) {
    try {
      rmSync(directory, { recursive: true, force: true })
    } catch (error) {
      process.stderr.write(`could not remove ${directory}: ${String(error)}\n`)
    }
  }
})

export function temporaryDirectory(purpose: string): string {
  const directory = mkdtempSync(join(tmpdir(), `isthmus-${purpose}-`))
  directories.push(directory)
  return directory
}
