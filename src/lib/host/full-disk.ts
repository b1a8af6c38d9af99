/** Recognizes the errors of a full disk. */

/** True if a write has failed for lack of blocks, inodes or quota. */
export function isDiskFull(error: unknown): boolean {
  return ['ENOSPC', 'EDQUOT'].includes((error as NodeJS.ErrnoException).code ?? '')
}
