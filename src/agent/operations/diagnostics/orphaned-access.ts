/** Reports exports and intentions for a peer, guest or partition that does not exist. The access waits for the next holder of that name. */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../../mesh/acl/entry-permissions.ts'
import { groupOf } from '../../../mesh/sharing/group-expansion.ts'
import { grantsAccess } from '../../../mesh/sharing/shares.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Found } from './problems.ts'
import { callerText } from '../../../mesh/access/access-text.ts'

/** Lists the readable grants to peers and other partitions, each with its entry and caller. */
export function foreignGrants(tables: Tables, by: Authorizer): { entry: string; peer: string; partition: string; isByGroup: boolean }[] {
  const entries = [...tables.configEntries('exported-services').value, ...tables.configEntries('service-intentions').value]
  return entries
    .filter(({ kind, name }) => mayReadEntry(by, kind, name))
    .flatMap(each => {
      const origins =
        each.kind === 'exported-services' ? (each.services ?? []).flatMap(row => row.consumers) : each.sources.filter(grantsAccess)
      return origins.flatMap(source => {
        const { peer = '', partition = '' } = source
        if (!peer && !partition) return []
        const caller = 'name' in source ? ` (${callerText({ name: String(source.name), peer, partition })})` : ''
        return { entry: `${each.kind}/${each.name}${caller}`, peer, partition, isByGroup: groupOf(source) !== undefined }
      })
    })
}

export function* orphanedAccess(tables: Tables, datacenter: string, by: Authorizer): Generator<Found> {
  // A group may list this cluster, so that all members can have the same entry.
  const foreign = foreignGrants(tables, by).filter(({ peer, isByGroup }) => !isByGroup || peer !== datacenter)
  const orphaned = foreign.filter(({ peer, partition }) =>
    peer ? by.allows('peering', 'read') && !tables.peering(peer).value : by.allows('operator', 'read') && !tables.partition(partition),
  )
  for (const [name, grants] of Map.groupBy(orphaned, each => (each.peer ? `peering ${each.peer}` : `partition ${each.partition}`))) {
    const { peer } = grants[0]!
    yield {
      kind: 'access-orphaned',
      peer,
      text: `There is no ${name}, but that name is given access by ${listed([...new Set(grants.map(each => each.entry))])}.`,
      advice: advised`Unless you are about to create it, remove that access${peer ? advised`: ${isthmus`unshare --peer ${peer}`}` : ' from these entries.'}`,
    }
  }
}
