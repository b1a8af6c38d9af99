// The judge of histories finds the faults that it is there for, and accepts what may happen when answers are lost.
import { join } from 'node:path'
import t from 'tap'
import { buildGoProgram, loudly } from '../support/go-program.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { judge, type Operation } from './history.ts'

const directory = temporaryDirectory('history')
const program = join(directory, 'judge')
t.setTimeout(600_000)

const skip = loudly(await buildGoProgram('linearizability', program, 'the judge of histories was not tested'))

type Step = Omit<Operation, 'key' | 'client' | 'call' | 'return'> & { at: [call: number, end: number] }

const histories: { title: string; isRight: boolean; steps: Step[] }[] = [
  {
    title: 'a read after a write finds it',
    isRight: true,
    steps: [
      { at: [1, 2], kind: 'put', value: 'a' },
      { at: [3, 4], kind: 'get', value: 'a' },
      { at: [5, 6], kind: 'cas', expected: 'a', value: 'b', ok: true },
      { at: [7, 8], kind: 'cas', expected: 'a', value: 'c', ok: false },
      { at: [9, 10], kind: 'delete-cas', expected: 'b', ok: true },
      { at: [11, 12], kind: 'get', value: '' },
    ],
  },
  {
    title: 'a stale read',
    isRight: false,
    steps: [
      { at: [1, 2], kind: 'put', value: 'a' },
      { at: [3, 4], kind: 'put', value: 'b' },
      { at: [5, 6], kind: 'get', value: 'a' },
    ],
  },
  {
    title: 'a read during a write may find either value',
    isRight: true,
    steps: [
      { at: [1, 2], kind: 'put', value: 'a' },
      { at: [3, 9], kind: 'put', value: 'b' },
      { at: [4, 5], kind: 'get', value: 'a' },
      { at: [6, 7], kind: 'get', value: 'b' },
    ],
  },
  {
    title: 'a read that goes back during a write',
    isRight: false,
    steps: [
      { at: [1, 2], kind: 'put', value: 'a' },
      { at: [3, 9], kind: 'put', value: 'b' },
      { at: [4, 5], kind: 'get', value: 'b' },
      { at: [6, 7], kind: 'get', value: 'a' },
    ],
  },
  {
    title: 'a lost write',
    isRight: false,
    steps: [
      { at: [1, 2], kind: 'put', value: 'a' },
      { at: [3, 4], kind: 'get', value: '' },
    ],
  },
  {
    title: 'a write without an answer happens later',
    isRight: true,
    steps: [
      { at: [1, 0], kind: 'put', value: 'a' },
      { at: [3, 4], kind: 'put', value: 'b' },
      { at: [5, 6], kind: 'get', value: 'b' },
      { at: [7, 8], kind: 'get', value: 'a' },
    ],
  },
  {
    title: 'a write without an answer happens twice',
    isRight: false,
    steps: [
      { at: [1, 0], kind: 'put', value: 'a' },
      { at: [3, 4], kind: 'get', value: 'a' },
      { at: [5, 6], kind: 'put', value: 'b' },
      { at: [7, 8], kind: 'get', value: 'a' },
    ],
  },
  {
    title: 'two compare-and-sets of one value',
    isRight: false,
    steps: [
      { at: [1, 2], kind: 'put', value: 'a' },
      { at: [3, 6], kind: 'cas', expected: 'a', value: 'b', ok: true },
      { at: [4, 7], kind: 'cas', expected: 'a', value: 'c', ok: true },
    ],
  },
  {
    title: 'a lock that two sessions hold',
    isRight: false,
    steps: [
      { at: [1, 2], kind: 'acquire', session: 'one', value: 'a', ok: true },
      { at: [3, 4], kind: 'acquire', session: 'two', value: 'b', ok: true },
    ],
  },
  {
    title: 'a lock that is free once its session may have ended',
    isRight: true,
    steps: [
      { at: [1, 2], kind: 'acquire', session: 'one', value: 'a', ok: true },
      { at: [10, 0], kind: 'end', session: 'one' },
      { at: [11, 12], kind: 'acquire', session: 'two', value: 'b', ok: true },
      { at: [13, 14], kind: 'get', value: 'b', session: 'two' },
      { at: [15, 16], kind: 'release', session: 'one', value: 'c', ok: false },
    ],
  },
  {
    title: 'a lock that is free too early',
    isRight: false,
    steps: [
      { at: [1, 2], kind: 'acquire', session: 'one', value: 'a', ok: true },
      { at: [10, 0], kind: 'end', session: 'one' },
      { at: [5, 6], kind: 'acquire', session: 'two', value: 'b', ok: true },
    ],
  },
]

t.test('the judge of histories', { skip }, async t => {
  const all = histories.flatMap(({ title, steps }) =>
    steps.map(({ at: [call, end], ...step }, client): Operation => ({ key: title, client, call, return: end, ...step })),
  )
  const { keys, operations, faults } = await judge(program, all)
  t.equal(keys, histories.length)
  t.equal(operations, all.length)
  const expected = histories.filter(({ isRight }) => !isRight).map(({ title }) => ({ key: title, result: 'illegal' }))
  t.same(
    faults,
    expected.toSorted((a, b) => (a.key < b.key ? -1 : 1)),
  )
})
