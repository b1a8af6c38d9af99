/** Finds existing uses of a service name in the catalog and in config entries. They are checked before a namespace may claim the name. */
import type { Tables } from '../agent/state/catalog/tables/tables.ts'
import { isObject } from '../lib/shape.ts'
import { configEntryName } from '../mesh/validation/config-entry-check.ts'
import { isOfCommand, resourcesOfItem } from '../mesh/sharing/claims.ts'
import type { ConfigEntry } from '../mesh/config/config-entry.ts'
import { entryOfItems, hasItems, itemsOf, type Item } from '../mesh/sharing/entry-items.ts'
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
  if (entry) return `${entry.kind}/${configEntryName(entry)}`
  const peering = tables.peerings().value.find(each => each.terms?.grants.some(({ caller }) => isSameName(caller, service)))
  return peering && `a share of the peer ${peering.name}`
}

/** Returns the entry without the items that only this namespace's resources define. */
function foreignPart(entry: ConfigEntry, namespace: string): ConfigEntry | undefined {
  if (!hasItems(entry)) return entry.meta?.[sourceMeta]?.startsWith(`${namespace}/`) ? undefined : entry
  const isForeign = (item: Item) => isOfCommand(entry, item) || resourcesOfItem(entry, item).some(by => by.split('/')[1] !== namespace)
  return entryOfItems(entry.kind, entry.name, itemsOf(entry).filter(isForeign))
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
