// Registries of short-lived entries behave like Map and Set, and leave deleted entries to minor garbage collections.
import t from 'tap'
import { ChurnMap, ChurnSet } from '../../../src/lib/collections/churn.ts'
import { survivingFraction } from '../../support/young-garbage.ts'

t.test('entries keep their values and their order through many copies', async t => {
  const [map, expected] = [new ChurnMap<number, number>(), new Map<number, number>()]
  for (let i = 0; i < 5000; i++) {
    for (const each of [map, expected]) {
      each.set((i * 7) % 101, i)
      each.delete((i * 13) % 103)
    }
    if (i % 3 === 0) await Promise.resolve()
  }
  t.strictSame([...map], [...expected])
})

t.test('an iteration sees the changes that are made during it', async t => {
  const set = new ChurnSet<number>()
  const seen: number[] = []
  set.add(0)
  for (const each of set) {
    seen.push(each)
    set.delete(each)
    if (each < 999) set.add(each + 1)
  }
  t.equal(seen.length, 1000, 'every added entry is visited')
  t.equal(set.size, 0, 'every entry is deleted')
})

t.test('deleted entries do not survive minor collections', async t => {
  const [map, set] = [new ChurnMap<object, true>(), new ChurnSet<object>()]
  const open: object[] = []
  const fraction = await survivingFraction(2000, async entry => {
    map.set(entry, true)
    set.add(entry)
    if (open.push(entry) < 8) return
    map.delete(open[0]!)
    set.delete(open.shift()!)
  })
  t.ok(fraction < 0.2, `${fraction} of the entries survive`)
})
