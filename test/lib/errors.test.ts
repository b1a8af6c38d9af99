// Expected failures carry a code; anything thrown has a message.
import t from 'tap'
import { MeshError, messageOf } from '../../src/lib/errors.ts'

t.test('an error keeps its code, its message and its cause', t => {
  const cause = new Error('disk full')
  const error = new MeshError('unavailable', 'cannot write; free some space', { cause })
  t.ok(error instanceof Error)
  t.same(error.name, 'MeshError', 'the name is that of the class')
  t.same(error.code, 'unavailable', 'the code is kept')
  t.same(error.message, 'cannot write; free some space', 'the message is kept')
  t.same(error.cause, cause, 'the cause is kept')
  t.end()
})

t.test('anything that was thrown has a message', t => {
  t.equal(messageOf(new TypeError('no')), 'no')
  t.equal(messageOf('text'), 'text')
  t.equal(messageOf(undefined), 'undefined')
  t.equal(messageOf(new AggregateError([new Error('refused at ::1'), new Error('at 127.0.0.1')])), 'refused at ::1; at 127.0.0.1')
  t.end()
})
