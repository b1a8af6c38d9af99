// A reader refuses the deltas that it cannot apply exactly. test/agent/state/catalog/many-shares.test.ts has those of a real agent.
import t from 'tap'
import type { Resource } from '../../../src/mesh/snapshot/snapshot.ts'
import { decodeChange, SnapshotReader } from '../../../src/wire/snapshots/snapshot-reader.ts'

const source = (name: string) => ({ name, destination: 'api' })
const first = { kind: 'intentions', name: 'api', version: '1', value: { sources: ['a', 'b', 'c'].map(source) } }
const delta = (kept: object, more = {}) => ({
  ...first,
  version: '2',
  value: { sources: [source('x')] },
  delta: { base: '1', kept },
  ...more,
})

function namesAfter(...lines: object[]): string[] {
  let last: Resource | undefined
  const reader = new SnapshotReader({ decode: decodeChange, onSync: resources => (last = resources.get('intentions/api')) })
  reader.push(Buffer.from([...lines, { kind: 'sync', revision: 1 }].map(each => `${JSON.stringify(each)}\n`).join('')))
  return (last!.value as typeof first.value).sources.map(each => each.name)
}

t.test('a delta replaces the middle of a list', async t => {
  t.strictSame(namesAfter(first, delta({ sources: [1, 1] })), ['a', 'x', 'c'], 'with a base in the same set of changes')
  t.strictSame(namesAfter(first, delta({ sources: [3, 0], later: [9, 9] })), ['a', 'b', 'c', 'x'], 'beside a list of a later release')
})

t.test('a delta that does not fit ends the stream', async t => {
  t.throws(() => namesAfter(delta({ sources: [0, 0] })), /delta of intentions api is for another version/, 'no base')
  t.throws(() => namesAfter({ ...first, version: '0' }, delta({ sources: [1, 1] })), /another version/, 'another base')
  t.throws(() => namesAfter(first, delta({ sources: [1, 1] }, { value: null })), /another version/, 'a deletion')
  t.throws(() => namesAfter(first, delta({ sources: [2, 2] })), /does not fit its list sources/, 'more items than the base has')
  t.throws(() => namesAfter(first, delta({ sources: [-1, 0] })), /too_small/, 'a negative count')
  t.throws(() => namesAfter(first, delta({ constructor: [0, 0] })), /does not fit/, 'a member that is no list')
  t.throws(() => namesAfter(first, delta({ sources: [1, 1] }, { value: { sources: [{ name: 1 }] } })), /invalid_type/, 'an invalid item')
})
