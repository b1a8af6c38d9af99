/** Warnings about the consequences of a write that come from sameness groups, and that its access report does not show. */
import { revocationsForRemoval } from '../../../../../mesh/access/group-removal.ts'
import { callText } from '../../../../../mesh/access/revocation-text.ts'
import { storedEntriesOf } from '../../../../state/catalog/entries/changed-tables.ts'
import { type AdviceText, advised, isthmus } from '../../../../../lib/text/advice.ts'
import { listed } from '../../../../../lib/text/listed.ts'
import type { ConfigEntry } from '../../../../../mesh/config/config-entry.ts'
import type { ServiceResolver } from '../../../../../mesh/config/routing-entry.ts'
import { membersOfGroup, type SamenessGroup } from '../../../../../mesh/config/sameness-group.ts'
import { isSameName, nameKey } from '../../../../../mesh/names/service-name.ts'
import { changesNothing } from '../../../../../mesh/routing/discovery-chain-compiler.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'

interface Source {
  tables: Tables
  /** The tables filtered by the ACLs of the warnings' reader. */
  visible: Pick<Tables, 'configEntries'>
  datacenter: string
}

const lifting = advised`to lift a revocation, run: ${isthmus`unshare SERVICE --with CALLER --lift`}`

/** Call it before the write, with a valid entry. */
export function groupNotes(entry: ConfigEntry, source: Source): AdviceText[] {
  if (entry.kind === 'service-resolver') return lostDefaultNotes(entry, source)
  return entry.kind === 'sameness-group'
    ? [...removalNotes(entry, source), ...emptyGroupNotes(entry, source), ...optedOutNotes(entry, source)]
    : []
}

const failoverTo = ({ name }: SamenessGroup) => `Failover = { "*" = { SamenessGroup = "${name}" } }`

/** An empty resolver is the way to keep a service's calls local, so only one with settings may turn the default failover off by accident. */
function losesDefault(resolver: ServiceResolver): boolean {
  return !resolver.redirect && Object.keys(resolver.failover ?? {}).length === 0 && !changesNothing(resolver)
}

function lostDefaultNotes(resolver: ServiceResolver, { tables }: Source): string[] {
  const group = tables.defaultGroup().value
  if (!group || !losesDefault(resolver)) return []
  return [
    `${resolver.name} does not fail over to the default sameness group, because it has a resolver; to keep that failover, add: ${failoverTo(group)}`,
  ]
}

function optedOutNotes(next: SamenessGroup, { tables, visible }: Source): string[] {
  if (!next.defaultForFailover || tables.configEntry(next.kind, next.name).value?.defaultForFailover) return []
  const services = visible.configEntries('service-resolver').value.flatMap(each => (losesDefault(each) ? each.name : []))
  if (services.length === 0) return []
  return [
    `DefaultForFailover does not apply to a service with a resolver; in the service-resolver of ${listed(services)}, add: ${failoverTo(next)}`,
  ]
}

function removalNotes(next: SamenessGroup, { tables, visible, datacenter }: Source): AdviceText[] {
  const readable = new Set(visible.configEntries('service-intentions').value.map(each => nameKey(each.name)))
  const all = revocationsForRemoval(storedEntriesOf(tables, datacenter), next, tables.revocations().value)
  const revoked = all.filter(each => readable.has(each.service)).map(callText)
  if (revoked.length === 0) return []
  return [
    advised`this revokes ${listed(revoked)}, because the group has restricted those calls, and other rules would now allow more; the revocations stay if a member returns; ${lifting}`,
  ]
}

function emptyGroupNotes(next: SamenessGroup, { tables, visible }: Source): string[] {
  if (membersOfGroup(next, tables.partitionName).length > 0) return []
  const services = visible
    .configEntries('service-resolver')
    .value.flatMap(({ name, redirect }) => (isSameName(redirect?.samenessGroup ?? '', next.name) ? name : []))
  return services.length > 0 ? [`the group has no members, so calls to ${listed(services)} fail, which redirect to it`] : []
}
