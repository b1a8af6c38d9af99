/** Computes the revocations that keep the removal of members from a sameness group from allowing a call that was refused. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { Entries } from './entry-changes.ts'
import { PartnerAccess, passesAnywhere, routedEntries } from './partner-access.ts'
import { withDenied } from './unshare.ts'
import type { Access } from '../authorization/effective-access.ts'
import { membersOnlyIn, type SamenessGroup } from '../config/sameness-group.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { asWritten, groupsNamedBy } from '../sharing/group-expansion.ts'
import { withIntentions } from '../sharing/shares.ts'
import { revocationsOf } from '../revocation/closed-calls.ts'
import type { Revocation } from '../revocation/revocation.ts'
import type { Revocations } from '../revocation/revocations.ts'
import { formerTermsOf, openCalls, shareCall } from './revoked-shares.ts'
import { WrittenAccess } from './written-access.ts'

/**
 * Returns the revocations to store before `next` replaces its group. A caller needs one if the group has denied or restricted it, and a
 * wildcard, another group, a route or the default policy would let it through afterwards.
 */
export function revocationsForRemoval(stored: Entries, next: SamenessGroup, revocations: Revocations): Revocation[] {
  const removed = membersOnlyIn(stored.get(next.kind, next.name), next, stored.partition)
  if (removed.length === 0) return []
  const written = new WrittenAccess(stored)
  const { get, names, partition } = written.entries
  const samenessGroup = (name: string) => (isSameName(name, next.name) ? next : get(next.kind, name))
  const entries = routedEntries(get, stored)
  const afterRemoval = (changed = new Map()) => withIntentions({ ...entries, partition, samenessGroup }, changed)
  // The default policy may change later, so assume the one that opens more.
  const accessIn = (view: typeof entries) => new PartnerAccess(view, { defaultAction: 'allow' })
  const [before, after] = [accessIn(entries), accessIn(afterRemoval())]
  const naming = names('service-intentions')
    .map(name => asWritten(get('service-intentions', name)!))
    .filter(entry => groupsNamedBy(entry).includes(next.name))
  const denied = naming.map(entry => {
    const gaining = removed
      .flatMap(member => before.ofOrigin(member, entry.name))
      .filter(({ caller, own }) => {
        const then = after.of(caller, entry.name)
        const isOfGroup = own.source?.destination === entry.name && !isSameJson(own.source, then.own.source)
        return isOfGroup && isRestricted(own) && passesAnywhere(then) && !revocations.closing(shareCall(entry.name, caller))
      })
    return { entry, callers: gaining.map(each => each.caller) }
  })
  const closed = denied.flatMap(({ entry, callers }) =>
    callers.map((each): Revocation => ({
      ...shareCall(entry.name, each),
      former: formerTermsOf(before.direct.of(each, entry.name).source),
      isOverriding: true,
    })),
  )
  if (closed.length === 0) return []
  const withDenials = afterRemoval(new Map(denied.map(({ entry, callers }) => [nameKey(entry.name), withDenied(entry, callers)])))
  const services = closed.some(each => each.service === '*') ? written.services : closed.map(each => each.service)
  return revocationsOf({ closed, open: openCalls([after, accessIn(withDenials)], services, closed, revocations) })
}

function isRestricted({ requests, source }: Access): boolean {
  return requests !== 'all' || Boolean(source?.permissions?.length || source?.limits || source?.expiresAt)
}
