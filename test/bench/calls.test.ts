/** The benchmark of the kinds of call runs each of them through a real pair, and notices wrong bytes. */
import t from 'tap'
import { hasProc } from '../../bench/machine/process.ts'
import { BodyCheck, bodyOf } from '../../bench/path/calls/bodies.ts'
import { kinds } from '../../bench/path/calls/kinds.ts'
import { measureCalls } from '../../bench/path/calls/measure.ts'

t.test('a body is complete only with all its own bytes', async t => {
  const shape = { parts: 2, bytes: 50 }
  const own = bodyOf(0, shape)
  const isComplete = (...pieces: Buffer[]) => {
    const check = new BodyCheck(own)
    pieces.forEach(check.add)
    return check.isComplete
  }
  t.ok(isComplete(own.subarray(0, 7), own.subarray(7)), 'in any pieces')
  t.notOk(isComplete(own.subarray(0, 99)), 'not if it is truncated')
  t.notOk(isComplete(own, own.subarray(0, 1)), 'not if it is longer')
  t.notOk(isComplete(bodyOf(1, shape)), "not if it is another caller's")
})

t.test('each kind of call gets a row', { skip: hasProc() ? false : 'no /proc here', timeout: 180_000 }, async t => {
  const rows = await measureCalls({ rounds: 1, seconds: 0.01, warmUpSeconds: 0.01, against: [] })
  t.strictSame(
    rows.filter(({ isthmusMicros }) => isthmusMicros > 0).map(({ name }) => name),
    kinds.map(({ name }) => name),
  )
})
