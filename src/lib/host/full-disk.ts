/** Recognizes a full disk. */
import { statfsSync } from 'node:fs'

const leastFreeBytes = 64 * 1024

/** True if this process could not create a small file in the directory. False if that is unknown. */
export function hasNoSpace(directory: string): boolean {
  try {
    const { bsize, blocks, bfree, bavail, files, ffree } = statfsSync(directory)
    // Some file systems count no blocks or no inodes.
    return (blocks > 0 && (process.getuid?.() === 0 ? bfree : bavail) * bsize < leastFreeBytes) || (files > 0 && ffree === 0)
  } catch {
    return false
  }
}

/** True if a write has failed for lack of blocks, inodes or quota. */
export function isDiskFull(error: unknown): boolean {
  return ['ENOSPC', 'EDQUOT'].includes((error as NodeJS.ErrnoException).code ?? '')
}
