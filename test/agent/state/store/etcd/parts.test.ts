/** The parts of the engine on etcd that need none: revisions, sorted keys, and which transactions may share one. */
import t from 'tap'
import { Footprint } from '../../../../../src/agent/state/store/etcd/footprint.ts'
import { Revisions } from '../../../../../src/agent/state/store/etcd/revisions.ts'
import { SortedKeys } from '../../../../../src/agent/lib/sorted-keys.ts'
import { compareUtf8 } from '../../../../../src/lib/collections/order.ts'
import * as fc from '../../../../support/fast-check.ts'

const numRuns = process.env['ISTHMUS_DEEP'] === '1' ? 5000 : 200

void t.test('revisions of the store grow with those of etcd, jump where they continue others, and convert back exactly', async t => {
  const steps = fc.array(fc.record({ later: fc.integer({ min: 1, max: 50 }), after: fc.integer({ min: 0, max: 400 }) }), { maxLength: 6 })
  await fc.assert(
    fc.property(steps, steps => {
      let etcd = 10
      let revisions = Revisions.decode(Revisions.none.encodeNext(0), etcd)
      if (revisions.toStore(etcd) !== 1) return false
      for (const { later, after } of steps) {
        const before = revisions.toStore(etcd + later - 1)
        etcd += later
        revisions = Revisions.decode(revisions.encodeNext(after), etcd)
        if (revisions.toStore(etcd) !== Math.max(before, after) + 1) return false
      }
      const known = new Map(Array.from({ length: etcd }, (_, i) => [revisions.toStore(10 + i), 10 + i]))
      let newest = 0
      for (let store = 1; store <= revisions.toStore(etcd + 9); store += 1) {
        newest = known.get(store) ?? newest
        const { revision, isExact } = revisions.toEtcd(store)
        if (revision !== newest || isExact !== known.has(store)) return false
      }
      return true
    }),
    { numRuns },
  )
  t.same(Revisions.none.toEtcd(0), { revision: 0, isExact: true })
})

void t.test('sorted keys are in the order of their bytes, whatever was added and removed', async t => {
  const key = fc.string({ unit: 'binary', maxLength: 3 })
  await fc.assert(
    fc.property(fc.array(fc.tuple(fc.boolean(), key), { maxLength: 60 }), key, (steps, from) => {
      const [sorted, plain] = [new SortedKeys(), new Set<string>()]
      for (const [isAdded, each] of steps) {
        if (isAdded === plain.has(each)) continue
        if (isAdded) sorted.add(each)
        else sorted.remove(each)
        if (isAdded) plain.add(each)
        else plain.delete(each)
      }
      const expected = [...plain].sort(compareUtf8).filter(each => compareUtf8(each, from) >= 0)
      return [...sorted.from(from)].join() === expected.join()
    }),
    { numRuns },
  )
  const many = new SortedKeys()
  const names = Array.from({ length: 10_000 }, (_, i) => String((i * 7919) % 10_000).padStart(5, '0'))
  for (const each of names) many.add(each)
  for (const each of names) if (Number(each) % 3 > 0) many.remove(each)
  t.same([...many.from('05000')], names.filter(each => Number(each) % 3 === 0 && each >= '05000').sort(compareUtf8))
})

void t.test('transactions share one unless one changes what the other uses', async t => {
  const footprint = (use: (footprint: Footprint) => void): Footprint => {
    const made = new Footprint()
    use(made)
    return made
  }
  const all = {
    'reads a/b': footprint(each => each.read('a/b')),
    'writes a/b': footprint(each => each.write('a/b')),
    'raises a/b': footprint(each => each.raise('a/b')),
    'reads a/': footprint(each => each.readSpan({ from: 'a/a', to: 'a/c' })),
    'deletes a/': footprint(each => each.writeSpan({ from: 'a/' })),
    'writes b': footprint(each => each.write('b')),
  }
  const names = Object.keys(all) as (keyof typeof all)[]
  const conflicts = names.flatMap((a, i) => names.slice(i).flatMap(b => (all[a].conflictsWith(all[b]) ? [`${a}, ${b}`] : [])))
  t.same(conflicts, [
    'reads a/b, writes a/b',
    'reads a/b, raises a/b',
    'reads a/b, deletes a/',
    'writes a/b, writes a/b',
    'writes a/b, raises a/b',
    'writes a/b, reads a/',
    'writes a/b, deletes a/',
    'raises a/b, reads a/',
    'raises a/b, deletes a/',
    'reads a/, deletes a/',
    'deletes a/, deletes a/',
    'writes b, writes b',
  ])
})
