/** Finds existing uses of a service name in the catalog and in config entries. They are checked before a namespace may claim the name. */
import { changeView } from '../agent/state/catalog/entries/change-view.ts'
import type { Tables } from '../agent/state/catalog/tables/tables.ts'
import { isObject } from '../lib/shape.ts'
import { configEntryName } from '../mesh/validation/config-entry-check.ts'
import { isOfCommand, resourcesOfItem } from '../mesh/sharing/claims.ts'
import type { ConfigEntry } from '../mesh/config/config-entry.ts'
import { entryOfItems, hasItems, itemsOf, type Item, type ItemEntry } from '../mesh/sharing/entry-items.ts'
import type { IntentionSource } from '../mesh/config/intention-entry.ts'
import { groupOf } from '../mesh/sharing/group-expansion.ts'
import { grantsAccess } from '../mesh/sharing/shares.ts'
import { podMeta } from '../mesh/catalog/kubernetes.ts'
import { isSameName } from '../mesh/names/service-name.ts'
import { sourceMeta } from './resources/status.ts'

/**
 * True if the name belongs to a service outside the namespace, a gateway, an external service behind a gateway, or an alias of other
 * services.
 */
export function isUsedElsewhere(tables: Tables, service: string, namespace: string): boolean {
  const instances = [...tables.instances(service).value, ...tables.connectInstances(service).value]
  return (
    instances.some(each => each.service.meta?.[podMeta.namespace] !== namespace) ||
    tables.configEntry('service-defaults', service).value?.destination !== undefined ||
    (['ingress-gateway', 'api-gateway', 'terminating-gateway'] as const).some(kind => tables.configEntry(kind, service).value) ||
    isAlias(tables, service)
  )
}

/**
 * True if the name is an alias: its resolver, splitter or router sends all calls to other services. An alias must not be claimed, because
 * the claiming namespace could delete those entries and receive the calls itself.
 */
function isAlias(tables: Tables, name: string): boolean {
  const isOther = (to: Partial<Record<'service' | 'peer' | 'partition' | 'samenessGroup', string | undefined>> = {}) =>
    Boolean(to.peer || to.samenessGroup) ||
    (to.partition || tables.partitionName) !== tables.partitionName ||
    !isSameName(to.service || name, name)
  const splits = tables.configEntry('service-splitter', name).value?.splits
  const routes = tables.configEntry('service-router', name).value?.routes
  return (
    isOther(tables.configEntry('service-resolver', name).value?.redirect) ||
    splits?.every(isOther) === true ||
    routes?.some(({ match, destination }) => isOther(destination) && matchesAll(match?.http ?? {})) === true
  )
}

function matchesAll(match: object): boolean {
  return Object.entries(match).every(
    ([field, value]) => (field === 'pathPrefix' && value === '/') || !(value as { length?: number } | undefined)?.length,
  )
}

/**
 * Describes a config entry or a peer's share that mentions the service and was not written by this namespace. Returns undefined if none
 * exists.
 */
export function foreignRuleFor(tables: Tables, service: string, namespace: string): string | undefined {
  const entry = tables.configEntries().value.find(each => mentions(each, service) && mentions(foreignPart(each, namespace), service))
  return entry ? `${entry.kind}/${configEntryName(entry)}` : shareOfPeerFor(tables, service)
}

/**
 * Describes a rule that lets this caller of the partition `own` call something, and was not written by this namespace. Returns undefined if
 * none exists.
 */
export function foreignGrantTo(caller: string, namespace: string, own: Tables, partitions: readonly Tables[]): string | undefined {
  const isImport = (item: Item) => item.type === 'import' && isSameName(item.caller ?? '', caller)
  const imports = own
    .configEntries('imported-services')
    .value.find(entry => itemsOf(entry).some(item => isImport(item) && isForeign(entry, item, namespace)))
  if (imports) return `imported-services/${imports.name}`
  for (const tables of partitions)
    // A revoked grant counts, because it applies again after a lift.
    for (const entry of tables.configEntries('service-intentions').value.flatMap(({ name }) => changeView(tables).intentions(name) ?? [])) {
      const grants = entry.sources.filter(
        each =>
          !each.peer &&
          (each.partition || tables.partitionName) === own.partitionName &&
          isSameName(each.name, caller) &&
          grantsAccess(each),
      )
      // A claim names a source as it was written, so with its sameness group.
      const written = (source: IntentionSource) =>
        groupOf(source) ? { ...source, partition: undefined, samenessGroup: groupOf(source) } : source
      if (grants.some(each => isForeign(entry, { type: 'source', source: written(each) }, namespace)))
        return tables === own ? `service-intentions/${entry.name}` : `an intention of the partition ${tables.partitionName}`
    }
  return shareOfPeerFor(own, caller)
}

function shareOfPeerFor(tables: Tables, service: string): string | undefined {
  const peering = tables.peerings().value.find(each => each.terms?.grants.some(({ caller }) => isSameName(caller, service)))
  return peering && `a share of the peer ${peering.name}`
}

/** Returns the entry without the items that only this namespace's resources define. */
function foreignPart(entry: ConfigEntry, namespace: string): ConfigEntry | undefined {
  if (!hasItems(entry)) return entry.meta?.[sourceMeta]?.startsWith(`${namespace}/`) ? undefined : entry
  return entryOfItems(
    entry.kind,
    entry.name,
    itemsOf(entry).filter(item => isForeign(entry, item, namespace)),
  )
}

function isForeign(entry: ItemEntry, item: Item, namespace: string): boolean {
  return isOfCommand(entry, item) || resourcesOfItem(entry, item).some(by => by.split('/')[1] !== namespace)
}

/**
 * True if any field of `value` contains the service's name. All fields are searched, so that one added later is not overlooked. An object
 * with a `peer` is skipped, because the names in it belong to that peer's services.
 */
function mentions(value: unknown, service: string): boolean {
  if (typeof value === 'string') return isSameName(value, service)
  if (Array.isArray(value)) return value.some(each => mentions(each, service))
  return isObject(value) && !value['peer'] && Object.values(value).some(each => mentions(each, service))
}

/** The services whose intentions deny this local caller all or some requests. */
export function denialsOf(tables: Tables, caller: string): string[] {
  const denies = ({ action }: { action?: string | undefined }) => action === 'deny'
  return tables
    .configEntries('service-intentions')
    .value.filter(({ sources }) =>
      sources.some(each => !each.peer && isSameName(each.name, caller) && (denies(each) || each.permissions?.some(denies))),
    )
    .map(each => each.name)
}
