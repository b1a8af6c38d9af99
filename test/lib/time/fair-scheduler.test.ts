// Groups get equal time, however long their steps are. The steps advance the clock.
import t from 'tap'
import { FairScheduler } from '../../../src/lib/time/fair-scheduler.ts'
import { eventually } from '../../support/until.ts'

let nowMs = 0
const now = () => nowMs

t.test('short steps, long steps, their promises and reserved time count alike', async t => {
  const spent = { short: 0, long: 0, deferred: 0, reserved: 0 }
  const spend = (name: keyof typeof spent, ms: number) => {
    nowMs += ms
    spent[name] += ms
  }
  for (const step of [() => spend('short', 0.125), () => spend('long', 4), () => queueMicrotask(() => spend('deferred', 1))]) {
    new FairScheduler(now).enqueue({
      step,
      get hasStep() {
        return spent.reserved < 200
      },
    })
  }
  const share = new FairScheduler(now)
  await Promise.all(Array.from({ length: 50 }, () => share.reserve(4).then(() => (spent.reserved += 4))))
  for (const [name, ms] of Object.entries(spent)) t.ok(Math.abs(ms - 200) <= 8, `${name}: ${ms} ms`)
  await eventually(() => !process.getActiveResourcesInfo().includes('Immediate'))
  t.ok(share.hasTime, 'the loop sleeps again')
})

t.test('a quiet group never waits', async t => {
  const share = new FairScheduler(now)
  for (let request = 0; request < 100; request++) share.charge((nowMs += 30) - 0.5)
  t.ok(share.hasTime)
})
