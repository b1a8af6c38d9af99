/**
 * Keeps the number of conditions of a large write within the store's limit. Conditions on neighbouring keys become one condition on a
 * range: no key in it was written since the in-memory tables were read. Deletions are detected through floors, the keys that store the
 * revision of the last deletion. The write then also conflicts with a change of an unrelated key inside a range, and is retried.
 */
import { compareUtf8 } from '../../../lib/collections/order.ts'
import { earlyFloor, floorPrefix, storeLimits, type Compare, type CompareRange } from '../store/store.ts'
import { baseFloor } from './floors.ts'

type Condition = Compare | CompareRange

/** Leaves room for the ranges of a proposal, and for a condition that a wrapper of the store adds. */
export const maxConditions = storeLimits.maxCompares - 6

/**
 * The kinds of records whose conditions can be merged into ranges. Each maps to the floor that a deletion of such a record raises, or to
 * the prefix of those floors. Conditions on other kinds are not merged, because they may come from an earlier read of the tables.
 */
const floorsByKind: Readonly<Record<string, string>> = {
  kv: 'kv',
  node: 'node',
  service: 'node-services',
  check: 'checks',
  config: 'config',
  history: 'history',
  session: 'session',
  query: 'query',
  peering: 'peering',
  'trust-bundle': 'trust-bundle',
  'virtual-ip': 'virtual-ip',
}
/** Number of floor conditions that all ranges have in common: one for each kind, plus `baseFloor` and `earlyFloor`. */
const commonFloors = Object.keys(floorsByKind).length + 2
/** Kinds without floors. A range can replace only the condition that such a key does not exist. */
const claimed: ReadonlySet<string> = new Set(['virtual-address', 'lock-delay'])

/** Merges conditions into ranges if there are too many. `revision` is the revision of the tables from which the conditions were made. */
export function withinLimit(compare: readonly Compare[], revision: number): readonly Condition[] {
  if (compare.length <= maxConditions) return compare
  const seen = new Map<string, number>()
  const unique = compare.filter(({ key, modRevision }) => seen.get(key) !== modRevision && seen.set(key, modRevision))
  if (unique.length <= maxConditions) return unique
  const single = unique.filter(each => !isCovered(each))
  const sorted = unique.filter(isCovered).sort((a, b) => compareUtf8(a.key, b.key))
  // Joins the closest neighbours first, and no more than needed.
  const gaps = sorted
    .map((each, at) => ({ at, closeness: at === 0 ? 0 : closeness(sorted[at - 1]!.key, each.key) }))
    .filter(gap => gap.closeness > 0)
    .sort((a, b) => b.closeness - a.closeness)
  const ranks = sorted.map(() => Infinity)
  gaps.forEach(({ at }, rank) => (ranks[at] = rank))
  let [few, many] = [0, gaps.length]
  while (few < many) {
    const middle = (few + many) >>> 1
    if (single.length + mostConditions(ranks, middle) <= maxConditions) many = middle
    else few = middle + 1
  }
  return [...single, ...inRanges(sorted, at => ranks[at]! < many, revision)]
}

/** The conditions that no config entry was written or deleted after `revision`. */
export function noEntryChanged(revision: number): CompareRange[] {
  const floors = ['config', baseFloor].map(name => ({ from: `${floorPrefix}${name}`, to: `${floorPrefix}${name}` }))
  return [{ from: 'config/', to: 'config0' }, ...floors].map(range => ({ ...range, notAfter: revision }))
}

/** The condition that no history, and so no revocation, was written after `revision`. It also covers histories that do not exist yet. */
export function noHistoryWritten(revision: number): CompareRange {
  return { from: 'history/', to: 'history0', notAfter: revision }
}

/** Upper bound on the number of conditions if the first `joined` gaps are closed. Each range adds a floor, besides the common floors. */
function mostConditions(ranks: readonly number[], joined: number): number {
  let count = joined > 0 ? commonFloors : 0
  for (let at = 0; at < ranks.length; at += 1) {
    if (ranks[at]! >= joined) count += 1
    // The second key of a group turns it into a range, which adds a floor condition.
    else if (ranks[at - 1]! >= joined) count += 1
  }
  return count
}

/** True if a range condition detects every change that this condition forbids. */
function isCovered({ key, modRevision }: Compare): boolean {
  return floorsByKind[kindOf(key)] !== undefined || (modRevision === 0 && claimed.has(kindOf(key)))
}

function kindOf(key: string): string {
  return key.slice(0, key.indexOf('/'))
}

/** Length of the common prefix of two keys; 0 if they are of different kinds. */
function closeness(a: string, b: string): number {
  if (kindOf(a) !== kindOf(b)) return 0
  let length = 0
  while (length < a.length && a[length] === b[length]) length += 1
  return length
}

/** `isJoined` is true for the position of a key that shares a range with the one before. */
function inRanges(sorted: readonly Compare[], isJoined: (at: number) => boolean, notAfter: number): Condition[] {
  const conditions: Condition[] = []
  const floors = new Map<string, CompareRange>()
  const floor = (from: string, to = from) => floors.set(from, { from: `${floorPrefix}${from}`, to: `${floorPrefix}${to}`, notAfter })
  for (let first = 0, next; first < sorted.length; first = next) {
    next = first + 1
    while (next < sorted.length && isJoined(next)) next += 1
    const group = sorted.slice(first, next)
    const [{ key: from, modRevision }, to] = [group[0]!, group.at(-1)!.key]
    if (group.length === 1) {
      conditions.push({ key: from, modRevision })
      continue
    }
    conditions.push({ from, to, notAfter })
    if (group.every(each => each.modRevision === 0)) continue
    const kind = kindOf(from)
    if (kind === 'kv') {
      // Deleting a key raises the floor `kv/KEY`, and deleting a prefix raises `kv-tree/PREFIX`. Both may have been merged into `kv`.
      floor(from, to)
      floor('kv', `kv-tree/${last}`)
    } else floor(floorsByKind[kind]!, `${floorsByKind[kind]}/${last}`)
    floor(baseFloor)
    floor(earlyFloor)
  }
  return [...conditions, ...floors.values()]
}

/** The highest code point, which sorts after every character of a name. */
const last = '\u{10ffff}'
