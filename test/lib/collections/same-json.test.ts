/** Two values are the same exactly when what JSON keeps of them is. */
import { isDeepStrictEqual } from 'node:util'
import t from 'tap'
import { isSameJson } from '../../../src/lib/collections/same-json.ts'
import * as fc from '../../support/fast-check.ts'

/** Few names and values, so that many pairs are equal or nearly so. */
const { value } = fc.letrec(tie => ({
  value: fc.oneof({ maxDepth: 3 }, fc.constantFrom(null, 0, 1, '', 'a', true), tie('list'), tie('members')),
  list: fc.array(tie('value'), { maxLength: 2 }),
  members: fc.dictionary(fc.constantFrom('a', 'b', '__proto__', 'at'), fc.option(tie('value'), { nil: undefined, freq: 4 }), {
    maxKeys: 3,
  }),
}))

t.test('random values are compared as their JSON is', async t => {
  let same = 0
  const read = (each: unknown) => JSON.parse(JSON.stringify(each)) as unknown
  await fc.assert(
    fc.property(value, value, (a, b) => {
      const expected = isDeepStrictEqual(read(a), read(b))
      if (expected) same += 1
      return isSameJson(a, b) === expected && isSameJson(read(a), a)
    }),
    { seed: 1, numRuns: 5000 },
  )
  t.ok(same > 100, `${same} pairs are equal`)
})

t.test('ignored members are those of the outermost value', t => {
  const ignored = new Set(['at'])
  t.equal(isSameJson({ a: 1, at: 1 }, { a: 1, at: 2 }, ignored), true)
  t.equal(isSameJson({ a: 1 }, { a: 1, at: 2 }, ignored), true)
  t.equal(isSameJson({ a: { at: 1 } }, { a: { at: 2 } }, ignored), false)
  t.equal(isSameJson({ a: 1, at: 1 }, { a: 2, at: 1 }, ignored), false)
  t.end()
})
