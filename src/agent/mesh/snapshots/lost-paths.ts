/**
 * Marks the sources of a called name whose permissions the target of an editing route does not repeat. An Envoy at the target cannot see
 * the request as it was sent, so it must refuse these callers unless the gateway has authorized them (mesh/envoy/called-names.ts).
 */
import { termsOnlyAtName } from '../../../mesh/access/lost-terms.ts'
import { type NameAccess, PartnerAccess, routedEntries } from '../../../mesh/access/partner-access.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { Intentions } from '../../../mesh/snapshot/snapshot.ts'
import type { EntrySet } from '../../../mesh/validation/entry-set.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { membershipOf } from '../../state/catalog/entries/changed-tables.ts'

export function markLostPaths(
  sources: Intentions['sources'],
  { name, target }: { name: string; target: string },
  builder: SnapshotBuilder,
  { tables, datacenter }: SnapshotContext,
): Intentions['sources'] {
  const get: EntrySet['get'] = (kind, entry) => builder.read(tables.configEntry(kind, entry))
  const access = new PartnerAccess(routedEntries(get, { partition: tables.partitionName, datacenter, ...membershipOf(tables, builder) }))
  const leadsToTarget = (route: { target: string }) => isSameName(route.target, target)
  const isLost = (called: NameAccess) =>
    called.unshared.some(leadsToTarget) ||
    [...called.routes, ...called.failovers].some(route => leadsToTarget(route) && termsOnlyAtName(called, route).includes('paths'))
  const losesPaths = ({ name: caller, peer }: Intentions['sources'][number]) =>
    access
      .ofOrigin({ peer }, name)
      .some(called => access.direct.acrossRoutes(called.caller, name)?.source?.name === caller && isLost(called))
  return sources.map(source => (source.permissions?.length && losesPaths(source) ? { ...source, losesPaths: true } : source))
}
