// Reducing two versions of an entry to their changed peers loses no difference, and no item of a peer that stays.
import { isDeepStrictEqual } from 'node:util'
import t from 'tap'
import { withChangedPeers } from '../../../src/mesh/config/changed-peers.ts'
import * as fc from '../../support/fast-check.ts'

const peers = ['a', 'b', 'c', 'd', undefined]
const peer = fc.constantFrom(...peers)
const source = fc.record({ name: fc.constantFrom('web', '*'), peer, action: fc.constantFrom('allow', 'deny') })
const row = fc.record({ name: fc.constantFrom('api', 'db'), consumers: fc.array(fc.record({ peer }), { minLength: 1, maxLength: 3 }) })

/** A list, and a version of it with one stretch replaced. */
function versions<T>(item: fc.Arbitrary<T>): fc.Arbitrary<T[][]> {
  return fc
    .tuple(fc.array(item, { maxLength: 8 }), fc.nat(8), fc.nat(2), fc.array(item, { maxLength: 2 }))
    .map(([list, at, removed, added]) => JSON.parse(JSON.stringify([list, list.toSpliced(at, removed, ...added)])))
}

const kinds = {
  intentions: {
    pairs: versions(source).map(pair => pair.map(sources => ({ kind: 'service-intentions', sources }))),
    partOf: (entry: any, of: unknown) => entry.sources.filter((each: any) => each.peer === of),
  },
  exports: {
    pairs: versions(row).map(pair => pair.map(services => ({ kind: 'exported-services', services }))),
    partOf: (entry: any, of: unknown) =>
      entry.services.flatMap(({ name, consumers }: any) => consumers.filter((each: any) => each.peer === of).map(() => name)),
  },
}

for (const [kind, { pairs, partOf }] of Object.entries(kinds)) {
  t.test(`${kind}: a peer is either whole, or absent and unchanged`, async t => {
    let absent = 0
    const holds = (whole: object[]) => {
      const reduced = withChangedPeers(whole[0], whole[1])
      return peers.every(of => {
        const [all, left] = [whole, reduced].map(pair => pair.map(entry => partOf(entry, of)))
        if (isDeepStrictEqual(all, left)) return true
        absent += 1
        return left!.flat().length === 0 && isDeepStrictEqual(all![0], all![1])
      })
    }
    await fc.assert(fc.property(pairs as fc.Arbitrary<object[]>, holds), { seed: 1, numRuns: 3000 })
    t.ok(absent > 1000, `${absent} peers were left out`)
  })
}

t.test('one version is compared with several others', async t => {
  const entry = (...names: string[]) => ({ kind: 'service-intentions', sources: names.map(each => ({ peer: each })) })
  const before = entry('a')
  for (const added of ['b', 'c']) t.strictSame(withChangedPeers(before, entry('a', added)), [entry(), entry(added)], `with ${added}`)
})
