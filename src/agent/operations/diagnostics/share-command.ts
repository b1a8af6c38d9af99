/** Builds advice that changes a setting with `isthmus share`, without changing anybody's access. */
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { isExportedToPeer } from '../../../mesh/routing/exported.ts'
import { grantsAccess } from '../../../mesh/sharing/shares.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/**
 * Returns the arguments that repeat an existing share for each of `peers`, or for any one peer. Undefined if there is none: naming a caller
 * that only a wildcard allows would give it a share of its own, without the wildcard's paths, quota and expiry.
 */
export function shareAgain(service: string, tables: Tables, by: Authorizer, peers = ['']): string[] | undefined {
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  const { sources = [] } = (by.allows('intention', 'read', service) && tables.configEntry('service-intentions', service).value) || {}
  const shared = sources.filter(each => each.peer && grantsAccess(each) && isExportedToPeer(exports, service, each.peer))
  const callers = peers
    .flatMap(peer => shared.find(each => peer === '' || each.peer === peer) ?? [])
    .map(each => `${each.name}@${each.peer}`)
  return callers.length < peers.length ? undefined : [service, '--with', callers.join()]
}
