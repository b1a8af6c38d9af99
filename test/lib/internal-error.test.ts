// A fault of isthmus is logged with its stack, and cannot flood the log.
import t from 'tap'
import { logInternalError } from '../../src/lib/internal-error.ts'
import { createLogger } from '../../src/lib/log.ts'

t.test('each site is logged three times, and later with the number of repetitions', async t => {
  let nowMs = 0
  t.capture(performance, 'now', () => nowMs)
  const lines: unknown[] = []
  const logger = createLogger({ stream: { write: line => void lines.push(JSON.parse(line)) } })
  const fail = () => logInternalError(logger, new TypeError('x is undefined'), 'forwarding', { upstream: 'api' })
  for (let i = 0; i < 100; i++) fail()
  logInternalError(logger, null, 'accepting')
  nowMs = 10_000
  fail()
  const first = { msg: 'internal error while forwarding', upstream: 'api', error: 'x is undefined', stack: /internal-error\.test/ }
  t.match(lines, [first, first, first, { msg: 'internal error while accepting' }, { ...first, suppressed: 97 }])
})
