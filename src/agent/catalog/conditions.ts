/**
 * Keeps the conditions of a large write within the limit of the store. Neighbouring keys become one range that no write has touched since the tables
 * were read, with the floors that deletions in it raise. So such a write is also refused for a change between its keys, and is tried again.
 */
import { compareUtf8 } from '../../lib/collections/order.ts'
import { earlyFloor, floorPrefix, storeLimits, type Compare, type CompareRange } from '../store/store.ts'
import { baseFloor } from './floors.ts'

type Condition = Compare | CompareRange

/** Leaves room for a condition that a wrapper of the store adds. */
export const maxConditions = storeLimits.maxCompares - 4

/**
 * Kinds of records that many conditions of one write are about, and the floor that each deletion raises, or one below it. Conditions on others stay
 * as they are: they may come from an earlier reading of the tables.
 */
const floorsByKind: Readonly<Record<string, string>> = {
  kv: 'kv',
  node: 'node',
  service: 'node-services',
  check: 'checks',
  config: 'config',
  session: 'session',
  query: 'query',
  peering: 'peering',
  'trust-bundle': 'trust-bundle',
  'virtual-ip': 'virtual-ip',
}
/** Floors that ranges of all kinds have in common: one a kind, that of everything, and that of early writes. */
const commonFloors = Object.keys(floorsByKind).length + 2
/** Kinds without floors, which are only asked not to exist. */
const claimed: ReadonlySet<string> = new Set(['virtual-address', 'lock-delay'])

/** `revision` is that of the tables from which the conditions were made. */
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

/** How many conditions there are at most if the first gaps are joined: each range has a floor of its own, and all have some in common. */
function mostConditions(ranks: readonly number[], joined: number): number {
  let count = joined > 0 ? commonFloors : 0
  for (let at = 0; at < ranks.length; at += 1) {
    if (ranks[at]! >= joined) count += 1
    // The second key makes a range of the first.
    else if (ranks[at - 1]! >= joined) count += 1
  }
  return count
}

/** True if a range can stand for the condition: nothing that it forbids stays unseen. */
function isCovered({ key, modRevision }: Compare): boolean {
  return floorsByKind[kindOf(key)] !== undefined || (modRevision === 0 && claimed.has(kindOf(key)))
}

function kindOf(key: string): string {
  return key.slice(0, key.indexOf('/'))
}

/** The length of the common beginning of two keys of one kind; 0 for two kinds. */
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
      // A deleted key raises the floor of its name, a deleted prefix another; merged, they are one floor for all.
      floor(from, to)
      floor('kv', `kv-tree/${last}`)
    } else floor(floorsByKind[kind]!, `${floorsByKind[kind]}/${last}`)
    floor(baseFloor)
    floor(earlyFloor)
  }
  return [...conditions, ...floors.values()]
}

/** After every character of a name. */
const last = '\u{10ffff}'
