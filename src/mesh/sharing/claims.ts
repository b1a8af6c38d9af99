/**
 * Records which Kubernetes resources define each item of a config entry, such as one intention source or one export (entry-items.ts). That
 * record is a claim, and it lets resources and CLI commands write the same entry. An item without a claim was written by a command. The
 * field `claims` is only stored: no API shows or accepts it.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import type { ConfigEntry } from '../config/config-entry.ts'
import { hasItems, itemKey, itemsOf, peerOfItem, type Item, type ItemEntry } from './entry-items.ts'
import { isSuspended, type Suspension } from './suspension.ts'

/** Metadata key of entries and peerings that names the Kubernetes resource they come from. It is used in place of finalizers. */
export const sourceMeta = 'k8s-resource'

export interface Claim {
  /**
   * The Kubernetes resources that define the item, as `KIND/NAMESPACE/NAME` with the kind in lower case. Empty for an entry's settings that
   * exist only to carry other items.
   */
  by: string[]
  /**
   * True if a CLI command has also written the item. The command's value is the one that is stored, and it remains when the resources are
   * deleted.
   */
  isOfCommand?: boolean | undefined
  /** A namespace's intention for a peer was accepted because the operator had exported the service without setting terms. */
  isByExport?: boolean | undefined
  /**
   * True if a CLI command wrote the item while sharing by Kubernetes resources was suspended (suspension.ts). The first resource that
   * defines the item takes it over.
   */
  isStandIn?: boolean | undefined
}
export type Claims = Readonly<Record<string, Claim>>

/** In an entry from before format 6, all items belong to the resource that its metadata names. */
export function claimsOf(entry: ItemEntry | undefined): Claims {
  if (entry && 'claims' in entry && entry.claims) return entry.claims as Claims
  const source = entry?.meta?.[sourceMeta]
  if (source === undefined) return {}
  const claim = { by: [`${entry!.kind.replaceAll('-', '')}/${source}`], isByExport: entry!.kind === 'service-intentions' || undefined }
  return Object.fromEntries(itemsOf(entry).map(item => [itemKey(item), claim]))
}

export function withClaims<E extends ItemEntry>(entry: E, claims: Claims): E {
  return { ...entry, claims: Object.keys(claims).length > 0 ? claims : undefined }
}

/** The resources that define the item. */
export function resourcesOfItem(entry: ItemEntry | undefined, item: Item): string[] {
  return claimsOf(entry)[itemKey(item)]?.by ?? []
}

export function isOfCommand(entry: ItemEntry | undefined, item: Item): boolean {
  const claim = claimsOf(entry)[itemKey(item)]
  return claim === undefined || claim.isOfCommand === true
}

/** Records whether an item that Kubernetes resources define is also needed by a CLI command, and so must outlive those resources. */
export function withCommandsNeed<E extends ItemEntry>(entry: E, item: Item, isNeeded: boolean): E {
  const [claims, key] = [claimsOf(entry), itemKey(item)]
  return claims[key] ? withClaims(entry, { ...claims, [key]: { ...claims[key], isOfCommand: isNeeded || undefined } }) : entry
}

/**
 * Marks the intentions and exports that CLI commands wrote while sharing by Kubernetes resources was suspended, so that a resource can take
 * them over again. Otherwise a hasty `share` command would override the resource's settings for ever.
 */
export function withStandIns<E extends ItemEntry>(entry: E, suspension: Suspension): E {
  const marked = itemsOf(entry).filter(item => {
    const service = item.type === 'export' ? item.service : entry.name
    const isDenial = item.type === 'source' && item.source.action === 'deny'
    return peerOfItem(item) === suspension.peer && isSuspended(suspension, service) && isOfCommand(entry, item) && !isDenial
  })
  const claims = marked.map(item => [itemKey(item), { by: [], isOfCommand: true, isStandIn: true }])
  return marked.length === 0 ? entry : withClaims(entry, { ...claimsOf(entry), ...Object.fromEntries(claims) })
}

/** Converts a resource's name into kubectl's arguments: `share/shop/api` becomes `share api -n shop`. */
export function kubectlName(resource: string): string {
  const [kind, namespace, name] = resource.split('/').map(each => shellWord(each))
  return `${kind} ${name} -n ${namespace}`
}

export interface ClaimedChange {
  item: Item
  claim: Claim
  isRemoved: boolean
}

/** The claimed items of `stored` that `next` alters or removes. */
export function claimedChanges(stored: ItemEntry | undefined, next: ItemEntry | undefined): ClaimedChange[] {
  const claims = claimsOf(stored)
  if (Object.keys(claims).length === 0) return []
  const after = new Map(itemsOf(next).map(item => [itemKey(item), item]))
  return itemsOf(stored).flatMap(item => {
    const [claim, changed] = [claims[itemKey(item)], after.get(itemKey(item))]
    return claim && !isSameJson(item, changed) ? { item, claim, isRemoved: changed === undefined } : []
  })
}

/**
 * Carries the claims that still apply over to a command's new version of an entry. Changed items of the `overridden` peers lose their
 * claims, and so belong to the command.
 */
export function keepClaims<E extends ConfigEntry>(stored: ConfigEntry | undefined, next: E, overridden: readonly string[] = []): E {
  if (!stored || !hasItems(stored) || !hasItems(next)) return next
  if (!('claims' in next) && Object.keys(claimsOf(stored)).length === 0) return next
  const ended = claimedChanges(stored, next).filter(
    ({ item, claim, isRemoved }) => isRemoved || claim.by.length === 0 || overridden.includes(peerOfItem(item) ?? ''),
  )
  const claims = { ...claimsOf('claims' in next ? next : stored) }
  for (const { item } of ended) delete claims[itemKey(item)]
  return withClaims(next, claims)
}
