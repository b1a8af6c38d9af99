// Which target gets a call, by the results of earlier ones: in the simulation of `bench -- failover`, and for single rules.
import t from 'tap'
import { cases } from '../../../bench/failover/cases.ts'
import { randomCase, randomGoals } from '../../../bench/failover/random-cases.ts'
import { compare } from '../../../bench/failover/simulate.ts'
import type { CallResult } from '../../../src/mesh/balance/call-result.ts'
import { TargetHealth } from '../../../src/mesh/balance/target-health.ts'
import { isDeep } from '../../support/deep.ts'
import { seeded } from '../../support/seeded.ts'

t.test('each simulated case meets its goal', async t => {
  for (const [name, scenario] of Object.entries(cases)) {
    const { good, moved } = compare(scenario, 3)
    t.ok(good >= scenario.goal! && moved <= (scenario.maxMoved ?? 100), `${name}: ${good.toFixed(1)}% succeed, ${moved.toFixed(1)}% move`)
  }
})

t.test('failover is never much worse than none in random cases', async t => {
  const losses = Array.from({ length: isDeep ? 200 : 40 }, (_, i) => compare(randomCase(i + 1), 3)).map(
    each => each.withoutFailover - each.good,
  )
  t.ok(losses.filter(loss => loss > randomGoals.points).length <= (losses.length * randomGoals.percent) / 100, 'few lose five points')
  t.ok(Math.max(...losses) <= randomGoals.mostPoints, 'none loses fifteen')
})

interface Call {
  point: number
  nowMs: number
}

/** A target's result, and the time that it takes. */
type Target = (call: Call) => CallResult | [CallResult, number]

const well: Target = () => 'good'
const dead: Target = () => 'unavailable'

/** A caller whose calls cannot be repeated. They are sent one after another, at least `everyMs` apart. */
function callerOf(count: number, everyMs = 20) {
  const random = seeded(1)
  const healths = Array.from({ length: count }, () => new TargetHealth())
  let nowMs = 0
  /** Returns the target and the point of each call. */
  return (targets: Target[], calls: number, home = 0) =>
    Array.from({ length: calls }, () => {
      const [point, order] = [random(), [healths[home]!, ...healths.filter((_, at) => at !== home)]]
      const health = TargetHealth.choose(order, { point, isRepeatable: false }, nowMs)
      const at = healths.indexOf(health)
      const [result, ms = 5] = [targets[at]!({ point, nowMs })].flat() as [CallResult, number?]
      health.record({ result, isMoved: at !== home, begunMs: nowMs, respondedMs: nowMs + ms }, order)
      nowMs += Math.max(ms, everyMs)
      return { at, point }
    })
}

const shareOf = (calls: { at: number }[], target: number) => calls.filter(({ at }) => at === target).length / calls.length

t.test('a single failure moves no call', async t => {
  const call = callerOf(2)
  call([dead, well], 1)
  t.equal(shareOf(call([well, well], 1000), 0), 1, 'all calls stay')
})

t.test('in a partial failover, the calls of the same users move each time', async t => {
  const random = seeded(2)
  const calls = callerOf(2)([() => (random() < 0.1 ? 'unavailable' : 'good'), well], 5000)
  const [low, high] = [calls.filter(({ point }) => point < 0.2), calls.filter(({ point }) => point > 0.9)]
  t.ok(shareOf(low, 0) > 0.97, 'the users with low points stay')
  t.ok(shareOf(high, 1) > 0.4, 'those with high points move')
})

t.test('only unavailable, unanswered and broken calls cause a failover', async t => {
  for (const result of ['error', 'overloaded', 'rate-limited', 'denied', 'unknown'] as const)
    t.equal(shareOf(callerOf(2)([() => result, well], 200), 0), 1, `no call moves after the result ${result}`)
  for (const result of ['unavailable', 'unanswered', 'broken'] as const)
    t.ok(shareOf(callerOf(2)([() => result, well], 200), 1) > 0.85, `calls move after the result ${result}`)
})

t.test('refusals at a limit do not hide an outage', async t => {
  const calls = callerOf(2)([({ nowMs }) => (nowMs % 200 === 0 ? 'unavailable' : 'rate-limited'), well], 1000)
  t.ok(shareOf(calls.slice(500), 1) > 0.95, 'calls leave a target that fails the few calls that its quota admits')
})

t.test("a standby's limit sends no call to a further target", async t => {
  const calls = callerOf(3)([dead, () => 'rate-limited', well], 2000)
  t.ok(shareOf(calls.slice(500), 1) > 0.95, 'calls stay at the standby')
  t.ok(shareOf(calls, 2) < 0.01, 'the third target gets at most trials')
})

t.test('calls do not move to a target that denies them', async t => {
  const denying: Target = () => 'denied'
  t.ok(shareOf(callerOf(3)([dead, denying, well], 1000).slice(200), 2) > 0.98, 'they go to the next target')
  t.ok(shareOf(callerOf(2)([dead, denying], 1000).slice(200), 0) > 0.98, 'without one, they stay')
})

t.test('while all targets fail, calls go to one that responds, and then to the one that recovers', async t => {
  const hung: Target = () => 'unanswered'
  for (const recovering of [0, 1, 2]) {
    const [call, targets] = [callerOf(3), [hung, dead, hung]]
    t.ok(shareOf(call(targets, 3000).slice(1000), 1) > 0.97, 'only trials wait for a hung target')
    t.ok(shareOf(call(targets.with(recovering, well), 3000).slice(1500), recovering) > 0.98, `target ${recovering} gets the calls`)
  }
})

t.test('a failed target gets few trial calls, and has its calls back within 25 s of its recovery', async t => {
  const call = callerOf(2)
  const trials = call([dead, well], 15_000).filter(({ at }, i) => at === 0 && i >= 3000).length
  t.equal(trials, 12, 'one trial in 20 s')
  t.equal(shareOf(call([well, well], 2000).slice(1250), 0), 1, 'all calls are back')
})

t.test('a target takes fewer moved calls only while it builds a queue', async t => {
  const random = seeded(3)
  /** Returns the share of a dead split's calls that move to the other split, whose calls take `before` and later `after`. */
  const movedWith = (before: () => number, after: (call: Call) => number) => {
    const call = callerOf(2)
    call([dead, () => ['good', before()]], 300, 1)
    const targets: Target[] = [dead, each => ['good', after(each)]]
    return shareOf(Array.from({ length: 500 }, () => [...call(targets, 1, 0), ...call(targets, 1, 1)][0]!).slice(100), 1)
  }
  const varying = () => -500 * Math.log(1 - random())
  t.ok(movedWith(varying, varying) > 0.93, 'response times that have always varied turn few calls away')
  const fast = () => 5
  t.ok(movedWith(fast, () => 20) > 0.97, 'nor does a slight rise')
  let waitMs = 0
  t.ok(movedWith(fast, ({ nowMs }) => (nowMs < 8000 ? 5 : Math.min((waitMs += 2), 100_000) ** 1.3)) < 0.6, 'a growing queue does')
})

t.test('a single pause of a failover target does not reduce the calls that move to it', async t => {
  const health = new TargetHealth()
  const record = (begunMs: number, respondedMs: number) =>
    health.record({ result: 'good', isMoved: begunMs >= 1000, begunMs, respondedMs }, [])
  for (let ms = 0; ms < 1000; ms += 10) record(ms, ms + 5)
  for (let ms = 1000; ms < 2000; ms += 10) record(ms, 2500)
  const lowest = { point: 0, isRepeatable: false }
  t.ok(health.hasRoomFor(lowest), 'the calls that the pause has delayed show no queue')
  record(2600, 4000)
  t.notOk(health.hasRoomFor(lowest), 'a slow call that begins after them does')
})
