/** Computes the revocations that keep the removal of members from a sameness group from allowing a call that was refused. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { Access } from '../authorization/effective-access.ts'
import type { ServiceIntentions } from '../config/intention-entry.ts'
import { membersOnlyIn, type SamenessGroup } from '../config/sameness-group.ts'
import { isSameName } from '../names/service-name.ts'
import { asWritten, groupsNamedBy } from '../sharing/group-expansion.ts'
import { revocationOf, type GroupedEntries, withIntentions } from '../sharing/shares.ts'
import { PartnerAccess, passesAnywhere } from './partner-access.ts'

/**
 * Returns the `intentions` that need revocations before `next` replaces its group, with those added. A caller needs one if the group has denied or restricted it,
 * and a wildcard, another group, a route or the default policy would let it through afterwards.
 */
export function revocationsForRemoval(
  entries: GroupedEntries,
  next: SamenessGroup,
  intentions: readonly ServiceIntentions[],
): ServiceIntentions[] {
  const removed = membersOnlyIn(entries.samenessGroup?.(next.name), next, entries.partition)
  if (removed.length === 0) return []
  const services = intentions.filter(each => groupsNamedBy(each).includes(next.name)).map(each => each.name)
  const samenessGroup = (name: string) => (isSameName(name, next.name) ? next : entries.samenessGroup?.(name))
  // The default policy may change later, so assume the one that opens more.
  const before = new PartnerAccess(entries, { defaultAction: 'allow' })
  const after = new PartnerAccess(withIntentions({ ...entries, samenessGroup }, new Map()), { defaultAction: 'allow' })
  return services.flatMap(service => {
    const entry = asWritten(entries.intentions(service)!)
    const revocations = removed
      .flatMap(member => before.ofOrigin(member, service))
      .filter(({ caller, own }) => {
        const next = after.of(caller, service)
        return (
          own.source?.destination === entry.name && isRestricted(own) && passesAnywhere(next) && !isSameJson(own.source, next.own.source)
        )
      })
      .map(each => revocationOf(each.caller))
    return revocations.length > 0 ? { ...entry, sources: [...revocations, ...entry.sources] } : []
  })
}

function isRestricted({ requests, source }: Access): boolean {
  return requests !== 'all' || Boolean(source?.permissions?.length || source?.limits || source?.expiresAt)
}
