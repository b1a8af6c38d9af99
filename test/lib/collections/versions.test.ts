// Values that are derived from an earlier version equal those that are computed anew, and reuse what has not changed.
import t from 'tap'
import { BlockCache, encodeCached } from '../../../src/lib/collections/block-cache.ts'
import { commonEnds, nextVersion, spliced } from '../../../src/lib/collections/json-versions.ts'
import { changedKeys, patched } from '../../../src/lib/collections/map-versions.ts'
import { isDeepStrictEqual } from 'node:util'
import * as fc from '../../support/fast-check.ts'

const { members } = fc.letrec(tie => ({
  value: fc.oneof({ maxDepth: 3 }, fc.constantFrom(null, 0, 1, Infinity, '', 'a', true), tie('list'), tie('members')),
  list: fc.array(fc.option(tie('value'), { nil: undefined, freq: 8 }), { maxLength: 4 }),
  members: fc.dictionary(fc.constantFrom('a', 'b', '__proto__', 'length'), fc.option(tie('value'), { nil: undefined, freq: 4 }), {
    maxKeys: 3,
  }),
}))
const read = (value: unknown): unknown => JSON.parse(JSON.stringify(value))
const holds = (property: fc.Property<any>) => fc.assert(property, { seed: 1, numRuns: 3000 })

t.test('the next version of a value is what its JSON would give', async t => {
  const isAsRead = (before: object, next: object) => isDeepStrictEqual(nextVersion(read(before), next), read(next))
  await t.resolves(holds(fc.property(members, members, isAsRead)), 'for random pairs')
})

t.test('the next version has the unchanged parts of the previous one', async t => {
  const before = { rows: [{ items: [{ n: 1 }, { n: 2 }] }, { items: [] }] }
  const next = nextVersion(before, { rows: [{ items: [{ n: 1 }, { n: 3 }, { n: 2 }] }, { items: [] }] })
  t.equal(next.rows[1], before.rows[1], 'a row after the change')
  t.equal(next.rows[0]!.items[0], before.rows[0]!.items[0], 'an item before the new one')
  t.equal(next.rows[0]!.items[2], before.rows[0]!.items[1], 'an item after the new one')
  t.not(nextVersion(before, before), before, 'the outermost object is new')
})

t.test('a list is restored from the common ends and its middle', async t => {
  const list = fc.array(fc.nat(2), { maxLength: 6 })
  const isRestored = (before: number[], after: number[]) => {
    const [head, tail] = commonEnds(before, after)
    return isDeepStrictEqual(spliced(before, [head, tail], after.slice(head, after.length - tail)), after)
  }
  await t.resolves(holds(fc.property(list, list, isRestored)), 'for random pairs')
  t.strictSame(commonEnds([1, 2, 3, 4], [1, 5, 4]), [1, 1], 'a change in the middle')
  t.strictSame(commonEnds([1], [1, 1]), [1, 0], 'an item counts for one end only')
})

t.test('a block cache derives only the blocks that have changed', async t => {
  let derived = 0
  const cache = new BlockCache((block: { n: number }[], add: number) => block.map(({ n }) => ((derived += 1), n + add)))
  const derivedFor = (list: { n: number }[], add: number) => {
    derived = 0
    const expected = list.map(({ n }) => n + add)
    t.strictSame(cache.of(list, add).flat(), expected, 'the result')
    return derived
  }
  const list = Array.from({ length: 1000 }, (_, n) => ({ n }))
  t.equal(derivedFor(list, 0), 1000, 'the first version')
  t.equal(derivedFor([...list, { n: 7 }], 0), 9, 'an appended item')
  t.equal(derivedFor(list.with(40, { n: 7 }), 0), 32 + 8, 'a replaced item, and the last block again')
  t.equal(derivedFor(list, 1), 1000, 'another context')
})

t.test('cached JSON is that of JSON.stringify, through any changes of a list', async t => {
  const edit = fc.tuple(fc.nat(120), fc.nat(40), fc.array(members, { maxLength: 40 }))
  const isExact = (edits: [number, number, object[]][]) => {
    let list: object[] = []
    return edits.every(([at, removed, added]) => {
      list = list.toSpliced(at, removed, ...added)
      const value = { first: 'a"', list, absent: undefined, last: [1] }
      return isDeepStrictEqual(JSON.parse(new TextDecoder().decode(encodeCached(value))), read(value))
    })
  }
  await t.resolves(fc.assert(fc.property(fc.array(edit, { minLength: 20, maxLength: 20 }), isExact), { seed: 1, numRuns: 100 }))
})

t.test('all versions of a patched map keep their entries, in order, and their differences are found', async t => {
  const key = fc.nat(200).map(String)
  const change = fc.dictionary(key, fc.option(fc.nat(2), { nil: undefined }), { maxKeys: 8 })
  const first = Object.fromEntries(Array.from({ length: 100 }, (_, i) => [String(2 * i), 0]))
  const isExact = (steps: [Record<string, number | undefined>, boolean][]) => {
    const versions: { map?: ReadonlyMap<string, number>; model: Record<string, number | undefined> }[] = [{ model: {} }]
    for (const [changes, isIterated] of [[first, false] as const, ...steps]) {
      const before = versions.at(-1)!
      const map = patched(before.map, Object.keys(changes), each => changes[each])
      versions.push({ map, model: { ...before.model, ...changes } })
      if (isIterated) map.keys()
    }
    return versions.slice(1).every(({ map, model }, at) => {
      const keys = Object.keys(model).sort()
      const entries = keys.flatMap(each => (model[each] === undefined ? [] : [[each, model[each]]]))
      const isRead =
        map!.size === entries.length && keys.every(each => map!.get(each) === model[each] && map!.has(each) === (model[each] !== undefined))
      const isCompared = versions.slice(Math.max(0, at - 1), at + 1).every(earlier => {
        const expected = keys.filter(each => earlier.model[each] !== model[each])
        return isDeepStrictEqual(changedKeys(earlier.map, map!).sort(), expected)
      })
      return isRead && isCompared && isDeepStrictEqual([...map!], entries)
    })
  }
  const steps = fc.array(
    fc.tuple(
      change,
      fc.nat(30).map(n => n === 0),
    ),
    { minLength: 40, maxLength: 40 },
  )
  await t.resolves(fc.assert(fc.property(steps, isExact), { seed: 1, numRuns: 60 }))
})
