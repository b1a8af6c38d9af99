/** Reads a service's instances in the members of a sameness group, for `?sg=` of the health API. */
import { MeshError } from '../../../../../lib/errors.ts'
import { advised, isthmus } from '../../../../../lib/text/advice.ts'
import type { CheckServiceNode } from '../../../../../mesh/catalog/service.ts'
import { type GroupMember, membersOfGroup, silentLast } from '../../../../../mesh/config/sameness-group.ts'
import { asExported } from '../../../../state/catalog/partition-exports.ts'
import { readTogether } from '../../../../state/catalog/tables/read-set.ts'
import type { Reading } from '../../../../state/catalog/tables/tables.ts'
import { mayReadImported, type ReadTables } from '../../../../state/catalog/tables/visible-tables.ts'
import { badRequest } from '../../errors.ts'
import type { Call } from '../../route.ts'

export type ReadInstances = (tables: ReadTables, name: string, peer: string) => Reading<CheckServiceNode[]>

export interface MemberInstances extends GroupMember {
  instances: CheckServiceNode[]
}

/** Returns the group that the request names, or an empty string. Consul's Go client sends the long name of the parameter. */
export function askedGroup({ query }: Call): string {
  const group = query.get('sameness-group') || query.get('sg')
  if (group !== '' && query.get('peer') !== '') throw badRequest('?peer= and ?sg= are mutually exclusive; leave one out')
  return group
}

/** Returns the instances that the caller may read, member by member. Another partition has instances only if it exports the service. */
export function groupInstances(call: Call, name: string, read: ReadInstances): Reading<MemberInstances[]> {
  const { agent, unfiltered, caller, rest: service } = call
  if (call.partition !== unfiltered.partitionName)
    throw new MeshError('permission-denied', `Permission denied: ?sg= needs service:read in the partition ${call.partition}`)
  return readTogether(reads => {
    const group = reads.read(unfiltered.configEntry('sameness-group', name))
    if (!group)
      throw new MeshError(
        'not-found',
        advised`there is no sameness-group ${JSON.stringify(name)}; see: ${isthmus`config list --kind sameness-group`}`,
      )
    const exportedBy = (partition: string) => {
      const foreign = unfiltered.foreign(partition)
      const all = reads.read(foreign.exports(service)) ? reads.read(foreign.read(tables => read(tables, service, ''))) : []
      return caller.only(all, () => mayReadImported(caller.authorizer)).map(asExported)
    }
    const members = silentLast(membersOfGroup(group, unfiltered.partitionName), peer => agent.peerings.isSilent(peer))
    return members.map(({ peer = '', partition }) => ({
      peer,
      partition,
      instances: partition ? exportedBy(partition) : reads.read(read(agent.tables, service, peer)),
    }))
  })
}
