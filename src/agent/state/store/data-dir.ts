/** Detects a full disk. */
import { statfsSync } from 'node:fs'

/** With less free space than this, not even a deletion can be written. */
const fullBelowBytes = 1024 * 1024
const fullBelowInodes = 16

export function isFull(dir: string): boolean {
  try {
    const { bavail, bsize, files, ffree } = statfsSync(dir)
    // A file system that allocates inodes on demand may report none.
    return bavail * bsize < fullBelowBytes || (files > 0 && ffree < fullBelowInodes)
  } catch {
    return false
  }
}
