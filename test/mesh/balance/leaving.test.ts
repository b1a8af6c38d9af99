// When a caller leaves a target and returns to it, in a seeded simulation of calls to two or three targets.
import t from 'tap'
import { firstTarget } from '../../../src/mesh/balance/failover.ts'
import { chooseTarget, dueTrial, leavingLimits } from '../../../src/mesh/balance/leaving.ts'
import { failuresToLeave, isUnavailable, TargetHealth } from '../../../src/mesh/balance/target-health.ts'
import { defaultOutlierLimits } from '../../../src/mesh/routing/balance-settings.ts'
import { isDeep } from '../../support/deep.ts'
import { runSeed, seeded } from '../../support/seeded.ts'

/** `breaks` begins a good response and then resets it. A `poll` is held until its caller gives up. */
type Reaction = 'ok' | 'errors' | 'hangs' | 'breaks' | 'poll'
type Target = (atMs: number) => Reaction

interface Call {
  atMs: number
  target: number
  isTrial: boolean
  reaction: Reaction
}

const maxFailures = 5
const latencyMs = 20
const patienceMs = 2000
const faults = ['errors', 'hangs', 'breaks'] as const
const well: Target = () => 'ok'
const failing =
  (reaction: Reaction, fromMs: number, untilMs = Infinity): Target =>
  atMs =>
    atMs >= fromMs && atMs < untilMs ? reaction : 'ok'

/** Sends calls as a Poisson process, and routes each as proxy/outbound/chain-router.ts does. */
function simulate(targets: Target[], perSecond: number, seconds: number, random: () => number): Call[] {
  const healths = targets.map(() => new TargetHealth(() => maxFailures))
  const calls: Call[] = []
  let pending: { atMs: number; report: () => void }[] = []
  let state = firstTarget
  for (let atMs = 0; atMs < seconds * 1000; atMs -= (Math.log(1 - random()) * 1000) / perSecond) {
    for (const { report } of pending.filter(each => each.atMs <= atMs).sort((a, b) => a.atMs - b.atMs)) report()
    pending = pending.filter(each => each.atMs > atMs)
    const candidates = healths.map(({ standing }) => ({ reaches: true, standing }))
    state = chooseTarget(state, candidates, atMs)
    const trial = dueTrial(candidates, state.current, atMs)
    const target = trial >= 0 ? trial : state.current
    const [health, reaction, begunMs] = [healths[target]!, targets[target]!(atMs), atMs]
    if (trial >= 0) health.beginTrial(atMs)
    const after = (ms: number, event: 'abandoned' | 'responded' | 'completed' | 'broke' | 'errors') => {
      const nowMs = begunMs + ms
      pending.push({
        atMs: nowMs,
        report: () => (event === 'errors' ? health.failed(event, begunMs, nowMs) : health[event](begunMs, nowMs)),
      })
    }
    if (reaction === 'hangs' || reaction === 'poll') after(patienceMs, 'abandoned')
    else if (reaction === 'errors') after(latencyMs, 'errors')
    else {
      after(latencyMs, 'responded')
      after(latencyMs + 1, reaction === 'ok' ? 'completed' : 'broke')
    }
    calls.push({ atMs, target, isTrial: trial >= 0, reaction })
  }
  return calls
}

/** Returns the problems that `check` finds in many runs, each with its seed. */
function problemsOf(check: (random: () => number) => string | false): string[] {
  return Array.from({ length: isDeep ? 2000 : 100 }, (_, run) => runSeed * 10_000 + run).flatMap(seed => {
    const problem = check(seeded(seed))
    return problem === false ? [] : `seed ${seed}: ${problem}`
  })
}

const between = (random: () => number, least: number, most: number) => least + random() * (most - least)
const oneOf = <T>(random: () => number, all: readonly T[]) => all[Math.floor(random() * all.length)]!

t.test('a failing target is left quickly, and then gets few calls', async t => {
  const problems = problemsOf(random => {
    const [fault, perSecond] = [oneOf(random, faults), between(random, 5, 100)]
    const calls = simulate([failing(fault, 1000), well], perSecond, 130, random)
    // Each trial of a target that breaks off its responses may begin well, so that the next one follows at once.
    const most = (fault === 'breaks' ? leavingLimits.passes : 1) * 9
    const late = calls.filter(({ atMs, target }) => atMs > 10_000 && target === 0).length
    return late > most && `${late} calls in two minutes reach a target that ${fault}`
  })
  t.strictSame(problems, [], 'at most a trial in 5, 10, 15 and then every 20 s')
})

t.test('a target has its calls back within 30 s of a fault', async t => {
  const problems = problemsOf(random => {
    const [fault, endMs] = [oneOf(random, faults), between(random, 3000, 120_000)]
    const calls = simulate([failing(fault, 1000, endMs), well], between(random, 2, 100), endMs / 1000 + 60, random)
    const lateMs = (calls.findLast(({ target }) => target !== 0)?.atMs ?? 0) - endMs
    return lateMs > 30_000 && `calls avoid a target for ${Math.round(lateMs)} ms after it ${fault}`
  })
  t.strictSame(problems, [], 'no call goes elsewhere after that')
})

t.test('a flapping target waits longer each time', async t => {
  // The target fails as soon as it gets more calls than its trials.
  let recent: number[] = []
  const overloaded: Target = atMs => ((recent = [...recent.filter(each => each > atMs - 2000), atMs]).length > 10 ? 'errors' : 'ok')
  const calls = simulate([overloaded, well], 20, 1500, seeded(runSeed))
  const visits = calls.filter(({ target }) => target === 0).map(({ atMs }) => atMs)
  const absences = visits.map((atMs, i) => Math.round((atMs - (visits[i - 1] ?? 0)) / 5000) * 5).filter(seconds => seconds > 0)
  t.strictSame(absences.slice(0, 8), [5, 10, 20, 40, 80, 160, 300, 300], 'the wait doubles up to five minutes')
})

t.test('a target that has been stable is no longer treated as flapping', async t => {
  const twice: Target = atMs => (atMs % 200_000 < 2000 ? 'errors' : 'ok')
  const calls = simulate([twice, well], 20, 700, seeded(runSeed))
  const lastAwayMs = calls.findLast(({ target }) => target === 1)!.atMs
  t.ok(lastAwayMs > 600_000 && lastAwayMs < 607_000, 'its fourth absence is as short as the first')
})

t.test('long polls and sporadic failures do not make a caller leave', async t => {
  const problems = problemsOf(random => {
    const [polls, errors] = [between(random, 0, 0.9), between(random, 0, 0.02)]
    const mixed: Target = () => (random() < polls ? 'poll' : random() < errors ? oneOf(random, faults) : 'ok')
    const calls = simulate([mixed, well], between(random, 50, 100), 30, random)
    return calls.some(({ target }) => target !== 0) && `left with ${polls} long polls and ${errors} failures per call`
  })
  t.strictSame(problems, [], 'all calls stay')
})

t.test('while all targets fail, calls go to one that responds, and then to the first that recovers', async t => {
  const problems = problemsOf(random => {
    const recovering = oneOf(random, [0, 1, 2])
    const targets = (['hangs', 'errors', 'hangs'] as const).map((fault, at) => failing(fault, 0, at === recovering ? 60_000 : Infinity))
    const calls = simulate(targets, between(random, 10, 50), 120, random).filter(({ isTrial }) => !isTrial)
    if (calls.some(({ atMs, target }) => atMs > 15_000 && atMs < 60_000 && target !== 1)) return 'a call waits for a hung target'
    return calls.some(({ atMs, target }) => atMs > 90_000 && target !== recovering) && `calls miss the recovered target ${recovering}`
  })
  t.strictSame(problems, [], 'only trials go elsewhere')
})

t.test('only statuses that mean "cannot serve" count', async t => {
  const statuses = Array.from({ length: 500 }, (_, i) => 100 + i).filter(status => isUnavailable(status, -1))
  t.strictSame(statuses, [502, 503, 504], 'of HTTP')
  const codes = Array.from({ length: 17 }, (_, code) => code).filter(code => isUnavailable(200, code))
  t.strictSame(codes, [4, 14], 'DEADLINE_EXCEEDED and UNAVAILABLE of gRPC')
})

t.test('PassiveHealthCheck sets the number of failures', async t => {
  t.equal(failuresToLeave({ ...defaultOutlierLimits, maxFailures: 2 }, 1), 2, 'MaxFailures for one instance')
  t.equal(failuresToLeave(defaultOutlierLimits, 100), 15, 'more for several, so that a single one is ejected first')
  t.equal(failuresToLeave({ ...defaultOutlierLimits, enforcingPercent: 0 }, 1), Infinity, 'EnforcingConsecutive5xx = 0 turns leaving off')
})
