/**
 * Merges one custom resource into a config entry. An item is one element of the entry, such as an intention source or an export. The merge
 * replaces the items that the resource defines, and keeps those that commands and other resources wrote. If two writers give an item
 * different values, a command wins over a resource, and the operator's resources (those in the servers' namespace) win over other
 * resources. As an exception, denials and settings in the operator's resources replace the values of a command.
 */
import { MeshError } from '../../lib/errors.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { claimsOf, kubectlName, withClaims, type Claim } from '../../mesh/sharing/claims.ts'
import { entryOfItems, itemKey, itemsOf, itemText, type Item, type ItemEntry, type ItemKind } from '../../mesh/sharing/entry-items.ts'
import type { IntentionSource } from '../../mesh/config/intention-entry.ts'
import { grantsAccess } from '../../mesh/sharing/shares.ts'
import { hasExpired, isStrictDenial, wasDenied } from '../../mesh/sharing/share-state.ts'

/** The items that a resource defines in one entry. */
export interface Part {
  kind: ItemKind
  name: string
  items: Item[]
  /** True if the resource defines the entry as a whole, and so replaces the items of other resources of the same kind. */
  isWhole?: boolean
  /** True if the entry must remain after the resource is deleted. Without an imported-services entry, every service could call the peer. */
  keepsEntry?: boolean
}

export interface Writer {
  /** The resource as `kind/namespace/name`. An entry's claims, which record the resources that define each item, use this form. */
  id: string
  namespace: string
  isOperators: boolean
  outranks(other: string): boolean
}

export interface Merged {
  /** The merged entry. It is the same object as the stored entry if nothing changes. */
  entry: ItemEntry | undefined
  /** One message for each item to which another writer has given a different value. */
  conflicts: string[]
  notes: string[]
}

export interface MergeOptions {
  /** Fallback settings for an entry that must exist to hold other items, but whose settings no writer defines. */
  carrier?: object | undefined
  isByExport?: (item: Item) => boolean
}

type Held = Claim & { item: Item }
const settingsKey = itemKey({ type: 'settings', fields: {} })

export function mergePart(stored: ItemEntry | undefined, part: Part, writer: Writer, { carrier, isByExport }: MergeOptions = {}): Merged {
  const before = heldIn(stored)
  const isReleased = (id: string) => id === writer.id || (part.isWhole && id.split('/')[0] === writer.id.split('/')[0])
  // Copy only the items that can change. All Shares write to one exported-services entry, so copying every item would be costly.
  const keys = new Set([settingsKey, ...part.items.map(itemKey)])
  for (const [key, { by }] of before) if (by.some(isReleased)) keys.add(key)
  const held = new Map<string, Held>()
  for (const key of keys) {
    const each = before.get(key)
    if (each) held.set(key, { ...each, by: each.by.filter(id => !isReleased(id)) })
  }
  const [conflicts, notes]: [string[], string[]] = [[], []]
  for (const item of part.items) {
    const key = itemKey(item)
    const present = held.get(key)
    if (present?.isOfCommand && item.type === 'settings' && part.isWhole && !writer.isOperators)
      throw new MeshError(
        'invalid',
        `the entry was written outside Kubernetes; run: isthmus config delete --kind ${part.kind} --name ${part.name}`,
      )
    const isSame = isSameJson(present?.item, item)
    if (!present || present.isStandIn || (!isSame && mayReplace(present, item, part, writer)))
      held.set(key, { item, by: [writer.id], isByExport: isByExport?.(item) || undefined })
    else {
      // Record the resource as a claimant even if a command wrote the item. The claim makes `isthmus unshare` refuse to remove the item,
      // which this resource would only write again.
      if (isSame || present.isOfCommand) present.by = [...new Set([...present.by, writer.id])].sort()
      if (isSame && present.by.length === 1 && !present.isOfCommand) present.isByExport = isByExport?.(item) || undefined
      if (!isSame) conflicts.push(conflictText(present, part))
      else if (present.isOfCommand && item.type !== 'settings' && (part.isWhole || item.type !== 'export'))
        notes.push(`${itemText(item)} was also written by a command, and stays when this resource is deleted`)
    }
  }
  for (const [key, each] of held) if (!each.isOfCommand && each.by.length === 0) held.delete(key)
  if (part.keepsEntry)
    held.set(settingsKey, { item: { type: 'settings', fields: {} }, by: held.get(settingsKey)?.by ?? [], isOfCommand: true })
  const hasItems = held.size > 0 || (carrier && [...before.keys()].some(key => !keys.has(key)))
  if (carrier && hasItems && !held.has(settingsKey)) held.set(settingsKey, { item: { type: 'settings', fields: carrier }, by: [] })
  if ([...keys].every(key => isSameJson(before.get(key), held.get(key)))) return { entry: stored, conflicts, notes }
  const after = [...new Map([...before, ...held])].filter(([key]) => held.has(key) || !keys.has(key))
  const entry = entryOfItems(
    part.kind,
    stored?.name ?? part.name,
    after.map(([, each]) => each.item),
  )
  const claimed = after.flatMap(([key, { item: _item, ...claim }]) =>
    claim.isOfCommand && claim.by.length === 0 && !claim.isStandIn ? [] : [[key, claim] as const],
  )
  return { entry: entry && withClaims(entry, Object.fromEntries(claimed)), conflicts, notes }
}

const heldByEntry = new WeakMap<ItemEntry, ReadonlyMap<string, Held>>()

function heldIn(entry: ItemEntry | undefined): ReadonlyMap<string, Held> {
  if (entry === undefined) return new Map()
  let held = heldByEntry.get(entry)
  if (held) return held
  const claims = claimsOf(entry)
  held = new Map(itemsOf(entry).map(item => [itemKey(item), { item, ...(claims[itemKey(item)] ?? { by: [], isOfCommand: true }) }]))
  heldByEntry.set(entry, held)
  return held
}

function mayReplace(present: Held, item: Item, part: Part, writer: Writer): boolean {
  const isSettings = item.type === 'settings' && part.isWhole === true
  if (!present.isOfCommand) return isSettings || present.by.every(each => writer.outranks(each))
  return writer.isOperators && (isSettings || (item.type === 'source' && !grantsAccess(item.source) && !hasExpired(item.source)))
}

function conflictText({ item, by, isOfCommand }: Held, { kind, name }: Part): string {
  const subject = `${itemText(item)} of ${name}`
  if (!isOfCommand) return `another resource defines ${subject} differently; see: kubectl get ${kubectlName(by[0]!)}`
  if (item.type !== 'source')
    return `a command has set ${subject} differently; see: isthmus config read --kind ${kind} --name ${shellWord(name)}`
  return `a command has set ${subject} differently, and that stays in effect; to replace it, ${removalAdvice(item.source, name)}`
}

function removalAdvice(source: IntentionSource, service: string): string {
  const byEditing = `an operator removes it from service-intentions/${service}, in the web UI or with "isthmus config"`
  if (source.samenessGroup) return byEditing
  const [caller, called] = [source.peer ? `${source.name}@${source.peer}` : source.name, service].map(each => shellWord(each))
  const command = source.peer ? `isthmus unshare ${called} --with ${caller}` : `isthmus intention delete ${caller} ${called}`
  const peer = source.peer && shellWord(source.peer)
  if (peer && isStrictDenial(source)) return `an operator runs: ${command} --lift`
  if (peer && grantsAccess(source)) return `an operator runs: isthmus unshare ${called} --peer ${peer}; isthmus share --resume ${peer}`
  if (grantsAccess(source)) return `delete this resource, run "${command}", and apply it again`
  // `isthmus unshare` does not remove a denial, so advise editing the entry instead.
  const isKept = source.peer && (!hasExpired(source) || wasDenied(source))
  return isKept ? byEditing : `an operator runs: ${command}`
}
