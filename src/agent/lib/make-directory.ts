/** Creates data directories that only this user can access. */
import { mkdirSync } from 'node:fs'
import { MeshError, messageOf } from '../../lib/errors.ts'

export function makeDirectory(dir: string): void {
  try {
    mkdirSync(dir, { recursive: true, mode: 0o700 })
  } catch (error) {
    throw new MeshError(
      'unavailable',
      `cannot create the data directory ${dir}: ${messageOf(error)}; set data_dir to a directory that this user can write`,
      { cause: error },
    )
  }
}
