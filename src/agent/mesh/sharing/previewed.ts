/** Refuses a change that differs from the dry run which its client has shown. Call it inside the transaction that computes the change. */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { MeshError } from '../../../lib/errors.ts'
import { type Difference, diffLine } from '../../../mesh/sharing/differences.ts'
import type { Previewed } from '../../../wire/sharing/shares.ts'
import { closedPortDiff, type Unimport } from './unimport.ts'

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

/** Identifies the peering of each caller, because its name may pass to another cluster. */
export function peeringsOf(callers: readonly { peer: string }[], tables: Pick<Tables, 'peering'>): number[] {
  return callers.map(({ peer }) => tables.peering(peer).value).map(each => (each && !hasEnded(each) ? each.createIndex : 0))
}

export function demandSamePeerings(previewed: Previewed, present: readonly number[]): void {
  if (previewed.peerings && !isSameJson(previewed.peerings, present))
    throw new MeshError('conflict', 'Nothing was saved, because the partner was removed or replaced after the preview. Preview it again.')
}

/**
 * Refuses a removal that has a difference which its preview lacks. A removal may take several transactions, and another client may have
 * made a part of it, so it is not refused for doing less.
 */
export function demandPreviewedRemoval(previewed: Previewed | undefined, differences: readonly Difference[]): void {
  if (previewed && !new Set(differences.map(diffLine)).isSubsetOf(new Set(previewed.changes.map(each => each.line))))
    throw new MeshError(
      'conflict',
      'Nothing was removed, because the effect of this change is no longer that of its preview. Preview it again.',
    )
}

export function previewedWithdrawal(previewed: Previewed | undefined, askedNode: string): Unimport['review'] {
  return (
    previewed && ((differences, closed = []) => demandPreviewedRemoval(previewed, [...differences, ...closedPortDiff(closed, askedNode)]))
  )
}
