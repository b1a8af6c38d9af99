/**
 * Divides a change of config entries that exceeds one transaction into steps. After each step the entries are valid, and every call that
 * passes is allowed by the old state or by the new one.
 *
 * A call depends on the entries of a set of linked services, and on the common entries, such as the exports. The entries of linked services
 * always change in the same step. A common entry changes before them only if that opens nothing, and after them only if its old version
 * allows no more than the new one.
 */
import { MeshError } from '../../../../lib/errors.ts'
import { listed } from '../../../../lib/text/listed.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { edgeEntryKinds } from '../../../../mesh/explain/what-if.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { isExportedToPartition, isExportedToPeer } from '../../../../mesh/routing/exported.ts'
import { keepClaims } from '../../../../mesh/sharing/claims.ts'
import { asWritten } from '../../../../mesh/sharing/group-expansion.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import { entryLabel, type EntryName, type EntrySet } from '../../../../mesh/validation/entry-set.ts'
import { auditLimits } from '../../../lib/audit-limits.ts'
import { storeLimits } from '../../store/store.ts'
import { beginsChain } from './chains.ts'
import { chainKinds, namesIn } from '../../../../mesh/routing/routed-names.ts'
import type { Change } from '../../../../mesh/access/entry-changes.ts'
import { changedTables, entrySetOf, type EntryTables } from './changed-tables.ts'
import { EntryChecks } from './entry-checks.ts'

export interface StoredChange extends Change {
  before: ConfigEntry | undefined
}

/** Decides whether any caller may do more in the second version, in which only the `changed` entries differ. */
export type OpensAccess = (versions: [before: EntrySet, after: EntrySet], changed: readonly EntryName[]) => Promise<boolean>

interface Context {
  /** The stored entries, which must not change while the steps are planned. */
  stored: EntryTables
  datacenter: string
  opensAccess: OpensAccess
}

/** The rest of a transaction is for its conditions and histories. */
const limits = { ops: storeLimits.maxOps - 128, bytes: storeLimits.maxTxnBytes - 64 * 1024 }
const virtualAddressBytes = 512
const sizes = new WeakMap<ConfigEntry, number>()

/** True if the changes fit into one transaction together with their audit records. The store decides about a single entry. */
export function fitsTransaction(changes: readonly StoredChange[]): boolean {
  if (changes.length <= 1) return true
  const sizeOf = (entry?: ConfigEntry) => (entry ? sizes.getOrInsertComputed(entry, () => Buffer.byteLength(JSON.stringify(entry))) : 0)
  let [ops, bytes] = [0, 0]
  for (const { kind, name, before, entry } of changes) {
    const mayGetAddress = beginsChain(kind) && entry !== undefined
    const recordBytes = auditLimits.headerBytes + Math.min(auditLimits.changeBytes, sizeOf(before) + sizeOf(entry))
    ops += mayGetAddress ? 4 : 2
    bytes += sizeOf(entry) + recordBytes + 4 * name.length + (mayGetAddress ? virtualAddressBytes : 0)
  }
  return ops <= limits.ops && bytes <= limits.bytes
}

/** The changes must be valid as a whole. Throws if they cannot be divided. */
export async function planSteps(changes: readonly StoredChange[], context: Context): Promise<StoredChange[][]> {
  const common = changes.filter(each => !isOfService(each))
  const units = linkedChanges(changes.filter(isOfService), context.stored)
  const tooLarge = units.find(each => !fitsTransaction(each))
  if (tooLarge) throw indivisible(tooLarge, 'are linked by routes, and exceed one transaction together', 'change fewer of them at a time')

  const plain = packed([...units, ...common.map(each => [each])])
  if (await areSafe([], plain, context)) return plain
  const early = await earlyChanges(changes, context)
  const late = common.filter(each => !early.includes(each))
  const steps = packed([...units, ...late.map(each => [each])])
  if (early.length > 0 && (await areSafe(early, steps, context))) return [early, ...steps]
  throw indivisible(late, 'cannot change safely before or after the other entries', 'first write these by themselves')
}

function isOfService({ kind, name }: EntryName): boolean {
  return kind.startsWith('service-') && name !== '*'
}

/** Groups the changes by the services that a route, split, redirect or failover links, before or after the change. */
function linkedChanges(changes: readonly StoredChange[], stored: EntryTables): StoredChange[][] {
  const parents = new Map<string, string>()
  const rootOf = (name: string) => {
    let root = nameKey(name)
    while (parents.has(root)) root = parents.get(root)!
    if (root !== nameKey(name)) parents.set(nameKey(name), root)
    return root
  }
  for (const tables of [stored, changedTables(stored, changes)])
    for (const entry of chainKinds.flatMap(kind => tables.configEntries(kind).value))
      for (const target of namesIn(entry)) {
        const [from, to] = [rootOf(configEntryName(entry)), rootOf(target)]
        if (from !== to) parents.set(from, to)
      }
  return [...Map.groupBy(changes, each => rootOf(each.name)).values()]
}

/** Joins consecutive lists of changes as far as they fit into one transaction. */
export function packed(units: readonly StoredChange[][]): StoredChange[][] {
  const steps: StoredChange[][] = []
  for (const unit of units) {
    const last = steps.at(-1)
    if (last && fitsTransaction([...last, ...unit])) last.push(...unit)
    else steps.push([...unit])
  }
  return steps
}

/** True if the state after each step is valid, and the common entries that still wait allow no more than their new versions. */
async function areSafe(early: readonly Change[], steps: readonly StoredChange[][], context: Context): Promise<boolean> {
  const { stored, opensAccess } = context
  const [all, waitingCounts] = [[...early, ...steps.flat()], new Set([0])]
  const final = entrySetOf(changedTables(stored, all))
  for (let done = 1; done < steps.length; done += 1) {
    const waiting = new Set<Change>(steps.slice(done).flatMap(step => step.filter(each => !isOfService(each))))
    // Services that are not linked do not affect each other, so only another set of waiting entries needs another check.
    if (waitingCounts.has(waiting.size)) continue
    waitingCounts.add(waiting.size)
    const written = all.filter(each => !waiting.has(each))
    if (!areValid(written, context) || (await opensAccess([final, entrySetOf(changedTables(stored, written))], [...waiting]))) return false
  }
  return true
}

function areValid(changes: readonly Change[], { stored, datacenter }: Context): boolean {
  const checks = new EntryChecks(stored, changes, datacenter)
  return changes.every(each => !checks.problemOf(each))
}

/** Returns the changes of common entries that can be written first, because they open nothing. */
function earlyChanges(changes: readonly StoredChange[], context: Context): Promise<StoredChange[]> {
  const { stored, opensAccess } = context
  const [old, final] = [entrySetOf(stored), entrySetOf(changedTables(stored, changes))]
  const isNewEdgeEntry = ({ kind, before }: StoredChange) => !before && edgeEntryKinds.some(each => each === kind)
  const candidates = changes.filter(each => !isOfService(each) && !isNewEdgeEntry(each)).flatMap(each => closingPart(each, final))
  return acceptedItems(
    candidates,
    async early =>
      fitsTransaction(early) && areValid(early, context) && !(await opensAccess([old, entrySetOf(changedTables(stored, early))], early)),
  )
}

/** For a change of the exports, returns only its removals. The additions follow in a later step. */
function closingPart(change: StoredChange, final: EntrySet): StoredChange[] {
  const { before, entry } = change
  if (entry?.kind !== 'exported-services') return [change]
  if (before?.kind !== entry.kind) return []
  const services = asWritten(before).services.map(({ name, consumers }) => ({
    name,
    consumers: consumers.filter(({ peer, partition, samenessGroup }) => {
      if (peer) return isExportedToPeer(final.exports, name, peer)
      if (partition) return isExportedToPartition(final.exports, name, partition)
      return entry.services.some(row => row.name === name && row.consumers.some(each => each.samenessGroup === samenessGroup))
    }),
  }))
  if (services.every((row, at) => row.consumers.length === before.services[at]!.consumers.length)) return []
  return [{ ...change, entry: keepClaims(before, { ...before, services: services.filter(row => row.consumers.length > 0) }) }]
}

/**
 * Returns a part of the items that `accepts` accepts together, and to which no other single item can be added. It tests all items at once,
 * and divides them only after a refusal.
 */
export async function acceptedItems<T>(items: readonly T[], accepts: (items: T[]) => Promise<boolean>): Promise<T[]> {
  const accepted = new Set<T>()
  async function tryToAdd(more: readonly T[]): Promise<void> {
    if (more.length === 0) return
    if (await accepts([...accepted, ...more])) return more.forEach(each => accepted.add(each))
    if (more.length === 1) return
    await tryToAdd(more.slice(0, more.length >> 1))
    await tryToAdd(more.slice(more.length >> 1))
  }
  // A refused item may be acceptable together with a later one.
  for (let former = -1; accepted.size > former;) {
    former = accepted.size
    await tryToAdd(items.filter(each => !accepted.has(each)))
  }
  return [...accepted]
}

function indivisible(changes: readonly Change[], reason: string, advice: string): MeshError {
  const entries = listed(changes.map(entryLabel), 5)
  return new MeshError('too-large', `this change needs several transactions, but these entries ${reason}: ${entries}; ${advice}`)
}
