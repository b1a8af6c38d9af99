// The system clock: timers that are cancelled, and delays beyond Node's limit.
import t from 'tap'
import { systemClock } from '../../src/lib/clock.ts'

t.test('a timer runs once, and a cancelled one never', async t => {
  const ran: string[] = []
  systemClock.after(1, () => ran.push('cancelled')).cancel()
  // A delay that setTimeout would turn into 1 ms.
  const far = systemClock.after(2 ** 40, () => ran.push('far'))
  await new Promise<void>(resolve => {
    systemClock.after(5, () => {
      ran.push('ran')
      resolve()
    })
    // The clock's timers do not keep the process alive; this one does.
    setTimeout(() => {}, 50)
  })
  far.cancel()
  t.same(ran, ['ran'])
})

t.test('a timer that has no time never runs at once', async t => {
  let ran = 0
  const timers = [NaN, Infinity, 2 ** 31].map(ms => systemClock.after(ms, () => (ran += 1)))
  await new Promise(resolve => setTimeout(resolve, 20))
  for (const timer of timers) timer.cancel()
  t.equal(ran, 0)
})

t.test('the monotonic clock does not go back', t => {
  const before = systemClock.monotonicMs()
  t.ok(systemClock.monotonicMs() >= before)
  const [earlier, nowMs, later] = [Date.now(), systemClock.nowMs(), Date.now()]
  t.ok(earlier <= nowMs && nowMs <= later)
  t.end()
})
