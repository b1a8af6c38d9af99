/** Reports the access that a restore of etcd has brought back, until the operator ends it again or acknowledges the restore. */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { callText, revokeCommand } from '../../../mesh/access/revocation-text.ts'
import { entriesIn } from '../../../mesh/access/entry-changes.ts'
import { WrittenAccess } from '../../../mesh/access/written-access.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { Revocations } from '../../../mesh/revocation/revocations.ts'
import type { Rollback } from '../../state/backup/backup-status.ts'
import { entrySetOf } from '../../state/catalog/entries/changed-tables.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import type { Found } from './problems.ts'

const acknowledge = isthmus`operator acknowledge-rollback`

/** `rollbacks` must list only the tokens that still exist. */
export function* rollbackProblems(rollbacks: readonly Rollback[], scene: TrafficScene, defaultAction: 'allow' | 'deny'): Generator<Found> {
  if (rollbacks.length === 0) return
  const returned = new Map<string, AdviceText>()
  const where = (partition: string) => (partition === defaultPartition ? '' : ` in the partition ${partition}`)
  const flag = (partition: string) => (partition === defaultPartition ? [] : ['--partition', partition])
  const undone = rollbacks.flatMap(each => each.revocations)
  for (const [partition, own] of Map.groupBy(undone, each => each.partition)) {
    const tables = partition === defaultPartition ? scene.tables : scene.tables.partition(partition)
    if (!tables) continue
    const access = new WrittenAccess(entriesIn(entrySetOf(tables), scene.datacenter), { defaultAction })
    for (const call of access.revokedGrants(new Revocations(own.map(each => each.revocation))))
      if (!tables.revocations().value.closing(call))
        returned.set(`reopened ${callText(call)}${where(partition)}, which was revoked`, revokeCommand(call, partition, flag(partition)))
  }
  for (const { partition, accessorId } of rollbacks.flatMap(each => each.tokens))
    returned.set(`brought back the deleted token ${accessorId}${where(partition)}`, isthmus`evict ${accessorId} ${flag(partition)}`)

  for (const [text, command] of returned)
    yield {
      kind: 'store-rolled-back',
      severity: 'critical',
      text: `A restore of etcd has ${text}.`,
      advice: advised`To end that again: ${command}`,
    }
  const isIncomplete = rollbacks.some(each => each.isIncomplete)
  const age = shortTime(Math.max(0, scene.nowMs - Math.max(...rollbacks.map(each => each.atMs))))
  yield {
    kind: 'store-rolled-back',
    severity: isIncomplete ? 'critical' : 'warning',
    text: `etcd returned to an earlier state ${age} ago, so all later changes are lost.${isIncomplete ? ' More access has returned than can be listed.' : ''}`,
    advice: advised`Repeat the denials, evictions and removals of peers and guests' certificates since its snapshot. To accept the present state: ${acknowledge}`,
  }
}
