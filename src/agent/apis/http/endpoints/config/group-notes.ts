/** Warnings about the consequences of a write that come from sameness groups, and that its access report does not show. */
import { type AdviceText, advised, isthmus } from '../../../../../lib/text/advice.ts'
import { listed } from '../../../../../lib/text/listed.ts'
import { revocationsForRemoval } from '../../../../../mesh/access/group-removal.ts'
import type { ConfigEntry } from '../../../../../mesh/config/config-entry.ts'
import type { IntentionSource, ServiceIntentions } from '../../../../../mesh/config/intention-entry.ts'
import type { ServiceResolver } from '../../../../../mesh/config/routing-entry.ts'
import { memberKey, membersOfGroup, membersOnlyIn, type SamenessGroup } from '../../../../../mesh/config/sameness-group.ts'
import { isSameName } from '../../../../../mesh/names/service-name.ts'
import { changesNothing } from '../../../../../mesh/routing/discovery-chain-compiler.ts'
import { asWritten, groupsNamedBy } from '../../../../../mesh/sharing/group-expansion.ts'
import { isRevocation } from '../../../../../mesh/sharing/share-state.ts'
import { changeView, withRoutes } from '../../../../state/catalog/entries/change-view.ts'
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
    ? [...removalNotes(entry, source), ...additionNotes(entry, source), ...emptyGroupNotes(entry, source), ...optedOutNotes(entry, source)]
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
  const view = withRoutes(changeView(tables), tables, datacenter)
  const revoked = revocationsForRemoval(view, next, visible.configEntries('service-intentions').value).flatMap(entry => {
    const stored = new Set(view.entry('service-intentions', entry.name)?.sources)
    return entry.sources.filter(each => !stored.has(each)).map(each => callText(each, entry))
  })
  if (revoked.length === 0) return []
  return [
    advised`this revokes ${listed(revoked)}, because the group has restricted those calls, and other rules would now allow more; the revocations stay if a member returns; ${lifting}`,
  ]
}

function additionNotes(next: SamenessGroup, { tables, visible }: Source): AdviceText[] {
  const added = new Set(membersOnlyIn(next, tables.configEntry(next.kind, next.name).value, tables.partitionName).map(memberKey))
  if (added.size === 0) return []
  const revoked = visible
    .configEntries('service-intentions')
    .value.map(asWritten)
    .filter(entry => entry.name === '*' || groupsNamedBy(entry).includes(next.name))
    .flatMap(entry => entry.sources.filter(each => isRevocation(each) && added.has(memberKey(each))).map(each => callText(each, entry)))
  return revoked.length > 0 ? [advised`the group does not override the revocations of ${listed(revoked)}; ${lifting}`] : []
}

function emptyGroupNotes(next: SamenessGroup, { tables, visible }: Source): string[] {
  if (membersOfGroup(next, tables.partitionName).length > 0) return []
  const services = visible
    .configEntries('service-resolver')
    .value.flatMap(({ name, redirect }) => (isSameName(redirect?.samenessGroup ?? '', next.name) ? name : []))
  return services.length > 0 ? [`the group has no members, so calls to ${listed(services)} fail, which redirect to it`] : []
}

function callText({ name, peer, partition }: IntentionSource, { name: service }: ServiceIntentions): string {
  return `${partition ? `${partition}/` : ''}${name}${peer ? `@${peer}` : ''} => ${service}`
}
