/** Simulates callers that choose between clusters with the proxy's own `TargetHealth`, or that never leave their configured cluster. */
import type { CallResult } from '../../src/mesh/balance/call-result.ts'
import { TargetHealth, type MovableCall } from '../../src/mesh/balance/target-health.ts'
import { seeded } from '../../test/support/seeded.ts'
import type { Case, SimulatedCall } from './cases.ts'

/** Percentages of all calls. */
export interface Tally {
  good: number
  moved: number
}

interface Call extends SimulatedCall, MovableCall {
  deadline: number
  /** The caller's view of all clusters. */
  clusters: TargetHealth[]
  /** The same, with the call's configured cluster first. */
  targets: TargetHealth[]
}

/** A cluster refuses a call within this many seconds. */
const refusal = 0.005

/** Both runs of a seed get the same calls. */
export function simulate(scenario: Case, seed: number, failsOver: boolean): Tally {
  const { rate, seconds = 120, callers = 1, timeout = 2, weights, clusters, safe = 0 } = scenario
  const [random, jitter] = [seeded(seed), seeded(~seed)]
  const views = Array.from({ length: callers }, () => clusters.map(() => new TargetHealth()))
  const busyUntil = clusters.map(() => 0)
  /** The attempts in flight, with the one that ends first at the end. */
  const pending: { at: number; end(): void }[] = []
  let [calls, good, moved] = [0, 0, 0]

  function serve(index: number, now: number, call: Call): { result: CallResult; at: number } {
    const { capacity = Infinity, queue = Infinity, latency = 0.05, fault } = clusters[index]!
    const waiting = Math.max(0, busyUntil[index]! - now)
    const failure = fault?.(now, call) ?? (waiting > queue ? refusal : undefined)
    if (failure === undefined) busyUntil[index] = now + waiting + 1 / capacity
    const at = now + (failure ?? waiting + latency * (0.5 + jitter()))
    return at > call.deadline ? { result: 'unanswered', at: call.deadline } : { result: failure === undefined ? 'good' : 'unavailable', at }
  }

  function send(call: Call, target: TargetHealth, now: number): void {
    const { targets } = call
    const isRepeated = target.isLeft && call.isRepeatable
    const { result, at } = serve(call.clusters.indexOf(target), now, call)
    const end = () => {
      if (result === 'good') good += 1
      if (!failsOver) return
      const next = isRepeated && result === 'unavailable' && targets.find(each => each.works && each.hasRoomFor(call))
      target.record({ result, isMoved: target !== targets[0], begunMs: now * 1000, respondedMs: at * 1000 }, targets)
      if (next && next !== target) send(call, next, at)
    }
    pending.splice(pending.findLastIndex(each => each.at > at) + 1, 0, { at, end })
  }

  function finishUntil(now: number): void {
    while (pending.length > 0 && pending.at(-1)!.at <= now) pending.pop()!.end()
  }

  for (let now = 0; now <= seconds; now -= Math.log(1 - random()) / (typeof rate === 'function' ? rate(now) : rate)) {
    finishUntil(now)
    const view = views[Math.floor(random() * callers)]!
    let left = random()
    const home = (weights && view.find((_, at) => (left -= weights[at]!) < 0)) ?? view[0]!
    const targets = [home, ...view.filter(each => each !== home)]
    const call = {
      luck: random(),
      kind: random(),
      point: random(),
      isRepeatable: random() < safe,
      deadline: now + timeout,
      clusters: view,
      targets,
    }
    const target = TargetHealth.choose(targets, call, now * 1000)
    calls += 1
    if (target !== home) moved += 1
    send(call, target, now)
  }
  finishUntil(Infinity)
  return { good: (100 * good) / calls, moved: (100 * moved) / calls }
}

/** Returns the means of several seeds, and the worst seed's percentage of good calls. */
export function compare(scenario: Case, seeds: number): Tally & { withoutFailover: number; worst: number } {
  const runs = (failsOver: boolean) => Array.from({ length: seeds }, (_, i) => simulate(scenario, 7919 * (i + 1), failsOver))
  const mean = (all: Tally[], key: keyof Tally) => all.reduce((sum, each) => sum + each[key], 0) / seeds
  const own = runs(true)
  const worst = Math.min(...own.map(({ good }) => good))
  return { good: mean(own, 'good'), moved: mean(own, 'moved'), withoutFailover: mean(runs(false), 'good'), worst }
}
