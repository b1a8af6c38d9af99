/** Refuses a change that differs from the dry run which its client has shown. Call it inside the transaction that computes the change. */
import { MeshError } from '../../../lib/errors.ts'
import { type Difference, diffLine } from '../../../mesh/sharing/differences.ts'
import type { Previewed } from '../../../wire/sharing/shares.ts'

/** An app's address and a port are computed apart from the config entries, so each `part` of a change is compared by itself. */
export function demandPreviewed(previewed: Previewed | undefined, part: 'entries' | 'host', differences: readonly Difference[]): void {
  if (!previewed) return
  const shown = new Set(previewed.changes.filter(({ kind }) => ['app', 'port'].includes(kind) === (part === 'host')).map(each => each.line))
  if (shown.symmetricDifference(new Set(differences.map(diffLine))).size > 0)
    throw new MeshError(
      'conflict',
      'Nothing was saved, because the effect of this change is no longer that of its preview. Preview it again.',
    )
}
