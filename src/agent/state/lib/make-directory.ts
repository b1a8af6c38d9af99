/** Creates data directories that only this user can access. */
import { mkdirSync, statSync } from 'node:fs'
import { dirname } from 'node:path'
import { MeshError, messageOf } from '../../../lib/errors.ts'

/** Creates one level at a time: in Node 20, mkdir with `recursive` never returns below a dangling link. */
export function makeDirectory(dir: string): void {
  if (statSync(dir, { throwIfNoEntry: false })?.isDirectory()) return
  if (dirname(dir) !== dir) makeDirectory(dirname(dir))
  try {
    mkdirSync(dir, { mode: 0o700 })
  } catch (error) {
    throw new MeshError(
      'unavailable',
      `cannot create the data directory ${dir}: ${messageOf(error)}; set data_dir to a directory that this user can write`,
      { cause: error },
    )
  }
}
