/** A timeout that a pause of the process does not shorten. */
import t from 'tap'
import { responseTimeout } from '../../../../src/agent/client/link/response-timeout.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

t.test('it gives up in time, unless it is cancelled', async t => {
  const clock = new FakeClock()
  const gaveUp: string[] = []
  responseTimeout(clock, 1000, () => gaveUp.push('first'))
  const second = responseTimeout(clock, 1000, () => gaveUp.push('second'))
  await clock.advance(999)
  t.same(gaveUp, [])
  second.cancel()
  await clock.advance(1)
  t.same(gaveUp, ['first'])
})

t.test('after a pause there is time to read the answer', async t => {
  let nowMs = 0
  const timers: (() => void)[] = []
  const clock = {
    nowMs: () => nowMs,
    monotonicMs: () => nowMs,
    after(_ms: number, callback: () => void) {
      timers.push(callback)
      return { cancel: () => void timers.splice(timers.indexOf(callback), 1) }
    },
  }
  let isOver = false
  const waiting = responseTimeout(clock, 1000, () => (isOver = true))
  nowMs = 20_000
  timers.shift()!()
  t.equal(isOver, false)
  waiting.cancel()
  t.same(timers, [])
})
