/**
 * Reduces two versions of a config entry to the peers whose part has changed. The intentions of a service and the exports may name a
 * thousand peers, and a change for one of them should not validate, compare or record the others.
 */
import { withoutCommonEnds } from '../../lib/collections/json-versions.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { ExportedServices } from './config-entry.ts'
import type { ServiceIntentions } from './intention-entry.ts'

/** An intention source or the consumer of an export. Items without a peer, such as local sources, together count as one more peer. */
type Item = { peer?: string | undefined }

type Rows = ExportedServices['services']

/**
 * Returns both entries with only the sources or consumers of the changed peers, and possibly of some unchanged ones. Each remaining peer
 * keeps all of its items. Values other than two `service-intentions` or two `exported-services` entries are returned as they are.
 */
export function withChangedPeers<Before, After>(before: Before, after: After): [Before, After] {
  if (isIntentions(before) && isIntentions(after)) {
    const [old, next] = cached(before.sources, after.sources, changedSources)
    return [
      { ...before, sources: old },
      { ...after, sources: next },
    ]
  }
  if (!isExports(before) || !isExports(after)) return [before, after]
  const [old, next] = cached(before.services, after.services, changedRows)
  return [
    { ...before, services: old },
    { ...after, services: next },
  ]
}

/**
 * Returns two `exported-services` entries without the equal rows at their start and end, and other values as they are. A service may also
 * be exported by one of the omitted rows, so the result shows what was edited, but not which exports exist.
 */
export function withChangedRows<Before, After>(before: Before, after: After): [Before, After] {
  if (!isExports(before) || !isExports(after)) return [before, after]
  const [old, next] = withoutCommonEnds(before.services, after.services)
  return [
    { ...before, services: old },
    { ...after, services: next },
  ]
}

/**
 * The last comparison of each list with a later version. Validation, the audit log, the tables and the report of one write all ask for the
 * same comparison. `after` is a copy, because the list itself may become a key, and each version would then keep the next one in memory.
 */
const comparisons = new WeakMap<object, { after: object; result: unknown }>()

function cached<List extends readonly unknown[]>(before: List, after: List, compare: (before: List, after: List) => List[]): List[] {
  const known = comparisons.get(before)
  if (known && isSameJson(known.after, after)) return known.result as List[]
  const result = compare(before, after)
  comparisons.set(before, { after: after.slice(), result })
  return result
}

function changedSources<T extends Item>(before: T[], after: T[]): T[][] {
  const peers = new Set(peersThatDiffer(before, after))
  return [before, after].map(sources => itemsOf(peers, sources))
}

function changedRows(before: Rows, after: Rows): Rows[] {
  const [oldRows, newRows] = withoutCommonEnds(before, after)
  const changed = Array.from({ length: Math.max(oldRows.length, newRows.length) }, (_, at) => {
    const [old, next] = [oldRows[at], newRows[at]]
    return old && old.name === next?.name && old.namespace === next.namespace
      ? peersThatDiffer(old.consumers, next.consumers)
      : peersThatDiffer([], [...(old?.consumers ?? []), ...(next?.consumers ?? [])])
  })
  const peers = new Set(changed.flat())
  return [before, after].map(rows =>
    rows.flatMap(row => {
      const consumers = itemsOf(peers, row.consumers)
      // A row that never had consumers is invalid. It stays, so that validation finds it.
      return consumers.length > 0 || row.consumers.length === 0 ? { ...row, consumers } : []
    }),
  )
}

function peersThatDiffer(before: readonly Item[], after: readonly Item[]): string[] {
  return withoutCommonEnds(before, after).flatMap(items => items.map(each => each.peer ?? ''))
}

function itemsOf<T extends Item>(peers: ReadonlySet<string>, items: readonly T[]): T[] {
  return items.filter(each => peers.has(each.peer ?? ''))
}

export function listsPeers(entry: unknown): entry is ServiceIntentions | ExportedServices {
  return isIntentions(entry) || isExports(entry)
}

/** Checks the shape as well as the kind, because a stored record may be damaged. */
function isIntentions(value: unknown): value is ServiceIntentions {
  const { kind, sources } = (value ?? {}) as Partial<ServiceIntentions>
  return kind === 'service-intentions' && Array.isArray(sources)
}

/** Every read of the exports asks for this, so each list of rows is checked only once. */
const checkedRows = new WeakMap<ExportedServices['services'], boolean>()

function isExports(value: unknown): value is ExportedServices {
  const { kind, services } = (value ?? {}) as Partial<ExportedServices>
  if (kind !== 'exported-services' || !Array.isArray(services)) return false
  return checkedRows.getOrInsertComputed(services, rows => rows.every(row => Array.isArray(row?.consumers)))
}
