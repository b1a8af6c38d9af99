/** Ages are never too short, even if the host slept or its wall clock was set. */
import t from 'tap'
import { sleepAware } from '../../../src/agent/lib/sleep-aware-clock.ts'
import { FakeClock } from '../../support/fake-clock.ts'

void t.test('a jump ahead of the wall clock counts as time, and one back does not', async t => {
  const clock = new FakeClock()
  const aware = sleepAware(clock)
  const dayMs = 86_400_000
  const readings: number[] = []
  const read = async (ms: number): Promise<void> => {
    await clock.advance(ms)
    readings.push(aware.monotonicMs())
  }
  await read(1000)
  clock.setWallClock(clock.nowMs() + 4 * dayMs)
  await read(1000)
  clock.setWallClock(clock.nowMs() - 4 * dayMs)
  await read(1000)
  clock.setWallClock(clock.nowMs() + 5000)
  await read(1000)
  t.same(readings, [1000, 4 * dayMs + 2000, 4 * dayMs + 3000, 4 * dayMs + 4000], 'a small correction is none')
})
