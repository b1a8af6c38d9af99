// Finds the artefacts that the files of this folder test. They are not named *.test.ts, because `npm test` builds no artefact.
import { execFileSync } from 'node:child_process'
import { chmodSync, existsSync, mkdirSync, readdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { temporaryDirectory } from '../support/temporary-directory.ts'

export const releaseFolder = resolve(process.env['ISTHMUS_RELEASE'] ?? '.build/release')

export function artefact(ending: string): string {
  const names = existsSync(releaseFolder) ? readdirSync(releaseFolder).filter(name => name.endsWith(ending)) : []
  if (names.length !== 1) throw new Error(`${releaseFolder} must have exactly one ${ending} file. Run: npm run release`)
  return join(releaseFolder, names[0]!)
}

/** Returns the unpacked directory, which all users can read, and whose path has a space. */
export function unpackArchive(): string {
  const parent = temporaryDirectory('archive')
  const folder = join(parent, 'my tools')
  mkdirSync(folder)
  for (const each of [parent, folder]) chmodSync(each, 0o755)
  execFileSync('tar', ['-xf', artefact('.tar.xz'), '-C', folder])
  return join(folder, 'isthmus')
}
