// The regex that stands for "every caller except these".
import { RE2JS } from 're2js'
import t from 'tap'
import { allBut } from '../../../src/mesh/envoy/allowed-names.ts'
import * as fc from '../../support/fast-check.ts'

t.test('it matches exactly the texts that are not listed', async t => {
  const text = fc.string({ unit: fc.constantFrom('a', 'b', '.', '-', '%', '*'), maxLength: 3 })
  const property = fc.property(
    fc.array(text),
    text,
    (listed, name) => RE2JS.compile(allBut(listed)).matches(name) !== listed.includes(name),
  )
  await t.resolves(fc.assert(property, { numRuns: 2000 }))
})
