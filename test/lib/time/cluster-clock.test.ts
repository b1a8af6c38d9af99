// How a host estimates the time of its servers when either clock is wrong.
import t from 'tap'
import { ClusterClock } from '../../../src/lib/time/cluster-clock.ts'
import { FakeClock } from '../../support/fake-clock.ts'

const minuteMs = 60_000
const trueMs = Date.UTC(2030, 0, 1)

/** A host whose clock is off by so many minutes, and which has heard a server. `minutes` is the error of the estimate at the start. */
function scene(skew = 0) {
  const host = new FakeClock(trueMs + skew * minuteMs)
  const cluster = new ClusterClock(host)
  cluster.set(trueMs)
  const step = (minutes: number) => host.setWallClock(host.nowMs() + minutes * minuteMs)
  return { host, cluster, step, minutes: (of = cluster) => Math.round((of.nowMs() - trueMs) / minuteMs) }
}

t.test('the skew of the host does not count', async t => {
  for (const skew of [30, -30]) {
    const { host, minutes } = scene(skew)
    await host.advance(5 * minuteMs)
    t.equal(minutes(), 5, `with ${skew} minutes`)
  }
})

t.test('without a server, time passes although the clock is set back, and a correction adds none', async t => {
  const { host, step, minutes } = scene()
  step(-600)
  await host.advance(5 * minuteMs)
  t.equal(minutes(), 5, 'while it is behind')
  step(600)
  t.equal(minutes(), 5, 'after the correction')
})

t.test('a step forwards counts until a server contradicts it', async t => {
  const { cluster, step, minutes } = scene()
  step(20)
  t.equal(minutes(), 20, 'the host may have been suspended')
  step(-20)
  t.equal(minutes(), 20, 'the step back is ignored')
  cluster.advance(trueMs)
  t.equal(minutes(), 20, 'so is the estimate of an agent without a server')
  cluster.set(trueMs)
  t.equal(minutes(), 0, 'a server corrects it')
})

t.test('a server that is set back, or a late message, moves nothing back', async t => {
  const { cluster, minutes } = scene()
  cluster.set(trueMs - 20 * minuteMs)
  t.equal(minutes(), 0)
})

t.test('a server that was ahead can correct itself', async t => {
  const { cluster, minutes } = scene()
  cluster.set(trueMs + 600 * minuteMs)
  t.equal(minutes(), 600, 'while it is ahead')
  cluster.set(trueMs)
  t.equal(minutes(), 0, 'after the correction')
})

t.test('a server that is behind by more than an hour extends nothing', async t => {
  t.equal(scene(600).minutes(), 600)
})

t.test('a restart keeps the skew and the latest time', async t => {
  const { host, cluster, step, minutes } = scene(30)
  const saved = cluster.save()
  const afterRestart = () => {
    const next = new ClusterClock(host)
    next.restore(saved)
    return minutes(next)
  }
  step(10)
  t.equal(afterRestart(), 10, 'ten minutes later')
  step(-600)
  t.equal(afterRestart(), 0, 'with a clock that was set back')
})

t.test('the earliest time survives a host that is set back, and follows no single clock that is ahead', async t => {
  const { host, cluster, step } = scene()
  const earliest = () => Math.round((cluster.earliestMs() - trueMs) / minuteMs)
  cluster.set(trueMs + 600 * minuteMs)
  t.equal(earliest(), 0, 'the server is ahead')
  step(600)
  cluster.set(trueMs)
  t.equal(earliest(), 0, 'the host is ahead')
  step(-1200)
  cluster.set(trueMs)
  await host.advance(5 * minuteMs)
  t.equal(earliest(), 5, 'the host is behind')
})
