/** Finds the peers in which a subset of a service means the same as here. The exporter, its gateways and the callers must agree on that. */
import { memberKey, membersOfGroup, type SamenessGroup } from '../../../../mesh/config/sameness-group.ts'
import { groupsNamedBy } from '../../../../mesh/sharing/group-expansion.ts'
import { readTogether } from '../tables/read-set.ts'
import type { Tables } from '../tables/tables.ts'
import type { Reading } from '../tables/topics.ts'

const keysByGroup = new WeakMap<SamenessGroup, ReadonlySet<string>>()

/**
 * True if the service has subsets, and the peer is in a sameness group that includes this partition or that the service fails over to. A
 * group that only lists the consumers of exports does not count.
 */
export function sharesSubsets(
  tables: Pick<Tables, 'configEntry' | 'configEntries' | 'partitionName'>,
  service: string,
  peer: string,
): Reading<boolean> {
  return readTogether(reads => {
    const resolver = reads.read(tables.configEntry('service-resolver', service))
    if (!resolver || Object.keys(resolver.subsets ?? {}).length === 0) return false
    return reads.read(tables.configEntries('sameness-group')).some(group => {
      const members = keysByGroup.getOrInsertComputed(group, () => new Set(membersOfGroup(group, tables.partitionName).map(memberKey)))
      return members.has(peer) && (members.has('') || group.defaultForFailover || groupsNamedBy(resolver).includes(group.name))
    })
  })
}
