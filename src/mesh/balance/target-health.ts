/**
 * Decides which target gets a call, by the measured results of earlier calls. A call's *home* is the target that its resolver and split
 * have chosen. Four rules apply:
 *
 * 1. A target keeps a fraction of its calls. An outage lowers that fraction only by as much as the target is worse than the best other
 *    one, and a success raises it.
 * 2. The other calls move to the first target that does better than their home. If there is none, they stay.
 * 3. A target takes fewer moved calls while it times out or builds a queue, so that they cannot bring down its own calls.
 * 4. A target that calls pass over gets an occasional trial call, also while their home fails but seems to do no worse.
 *
 * This module reads no clock and draws no random number. `npm run bench -- failover` simulates it; run that after you change a figure.
 */
import { Breaker, type Backoff } from './breaker.ts'
import { isLimit, isOutage, type CallResult } from './call-result.ts'

export const moveLimits = {
  /** The rates are moving averages over about this many calls. */
  calls: 16,
  /** A failure lowers the kept fraction by `gain` times the amount by which the failure rate exceeds the best other one plus `margin`. */
  gain: 3,
  margin: 0.08,
  /** Each success adds this much to the kept fraction. A smaller fraction counts as none. */
  step: 0.02,
  /** A target is *left* while it keeps less than this fraction of its calls. */
  leftBelow: 0.5,
  /** A last resort gets no calls while another target has room for them, and a failure rate below this. */
  lastResortRate: 0.25,
  /** A call that could not be repeated after a failure is a trial only if this many calls have passed over the target. */
  callsBetweenTrials: 15,
  /** The wait between trials starts again after this many consecutive successes. */
  successesToReset: 3,
} as const

const trialBackoff: Backoff = { baseMs: 500, maxMs: 20_000, growth: 'exponential' }

export const roomLimits = {
  /** A response is slow if it takes longer than the target's usual time, plus this many mean deviations, plus `marginMs`. */
  deviations: 1.5,
  marginMs: 250,
  /**
   * The usual time is a moving average over this many of the target's own calls. After the first ones, it is measured only once no calls
   * have moved there for `restMs`, or it would follow a growing queue.
   */
  usualCalls: 256,
  firstCalls: 8,
  restMs: 20_000,
  /** From this many consecutive slow responses on, each multiplies the room by `cut`. */
  slowCalls: 3,
  cut: 0.5,
  /** While responses are not slow, the room grows by 1 in this time, but by at most `moveLimits.step` for each. */
  growMs: 15_000,
  /** The room may exceed 1, so that a single cut turns fewer calls away. */
  most: 1.2,
} as const

/**
 * How much a result counts against a target. If all targets fail, calls therefore prefer one that enforces a limit or returns 500 to one
 * that is unavailable, and that to one that hangs or denies them.
 */
const penalties: Readonly<Record<Exclude<CallResult, 'unknown'>, number>> = {
  good: 0,
  error: 0.8,
  overloaded: 0.8,
  'rate-limited': 0.8,
  unavailable: 0.9,
  broken: 0.9,
  unanswered: 1,
  denied: 1,
}

/** One attempt at a target. */
export interface Sample {
  readonly result: CallResult
  /** True if the target was not the call's home. */
  readonly isMoved: boolean
  readonly begunMs: number
  /** When the response began, or the attempt ended without one. */
  readonly respondedMs: number
}

export interface MovableCall {
  /** A number in [0, 1). Calls with higher ones move first, so a user's calls must have the same one. */
  readonly point: number
  /** True if the call is repeated at a working target after a failed trial. */
  readonly isRepeatable: boolean
}

/** The fraction of moved calls that a target takes. */
class Room {
  fraction: number = roomLimits.most
  #usualMs = 0
  #deviationMs = 0
  #usualCalls = 0
  #slowCalls = 0
  #slowSinceMs = 0
  #sampledAtMs = 0
  #movedAtMs = -Infinity

  /** Takes a good or an unanswered call. A target without calls of its own has no usual time, so only its timeouts count. */
  record({ result, isMoved, begunMs, respondedMs }: Sample): void {
    const { deviations, marginMs, usualCalls, firstCalls, restMs, slowCalls, cut, growMs, most } = roomLimits
    const [isGood, ms] = [result === 'good', respondedMs - begunMs]
    const sinceMs = Math.max(0, respondedMs - this.#sampledAtMs)
    this.#sampledAtMs += sinceMs
    if (isMoved && this.fraction > 0) this.#movedAtMs = respondedMs
    if (isGood && !isMoved && (this.#usualCalls < firstCalls || respondedMs - this.#movedAtMs > restMs)) {
      const calls = Math.min(++this.#usualCalls, usualCalls)
      this.#usualMs += (ms - this.#usualMs) / calls
      this.#deviationMs += (Math.abs(ms - this.#usualMs) - this.#deviationMs) / calls
    }
    if (isGood && (this.#usualCalls === 0 || ms <= this.#usualMs + deviations * this.#deviationMs + marginMs)) {
      this.#slowCalls = 0
      this.fraction = Math.min(most, this.fraction + Math.min(sinceMs / growMs, moveLimits.step))
      return
    }
    if (this.#slowCalls++ === 0) this.#slowSinceMs = respondedMs
    // A pause delays the calls that are in flight. Only a queue also delays those that begin afterwards.
    if (this.#slowCalls < slowCalls || begunMs <= this.#slowSinceMs) return
    this.fraction = this.fraction < moveLimits.step ? 0 : this.fraction * cut
  }
}

export class TargetHealth {
  /** The fraction of its own calls that the target gets. */
  kept = 1
  /** The last result that was not good. */
  lastFailure: CallResult = 'unavailable'
  /** The moving average of the penalties for outages. */
  #failureRate = 0
  /** The same for the other failures of moved calls. They show that moving does not help, but make no call leave its home. */
  #rejectionRate = 0
  #successes = 0
  readonly #room = new Room()
  readonly #trials = new Breaker()
  #passedOver = 0
  #isTrialDue = false

  /** Returns the health of a home that keeps no call and gets no trial. Its calls move to a target that fails less than `failureRate`. */
  static vacated(failureRate: number): TargetHealth {
    const health = new TargetHealth()
    health.kept = 0
    health.#failureRate = failureRate
    health.#trials.hold(0, Infinity)
    return health
  }

  get isLeft(): boolean {
    return this.kept < moveLimits.leftBelow
  }

  /**
   * The fraction of its own calls that are never trials elsewhere. A failing target offers some of the calls that it keeps, or the old
   * failures of another target would never be disproved.
   */
  get keptWithoutTrials(): number {
    return Math.min(this.kept, 1 + moveLimits.margin - this.#failureRate)
  }

  /** True if further successes would change where calls go. */
  get isInDoubt(): boolean {
    return this.kept < 1 || this.#penalty > moveLimits.margin / 2 || this.#room.fraction < 1
  }

  nextTrialMs(nowMs: number): number {
    return this.#isTrialDue ? 0 : this.#trials.remainingMs(nowMs)
  }

  /** `others` are the targets that the call could have gone to. They are needed only after an outage, and may include this one. */
  record(sample: Sample, others: readonly TargetHealth[]): void {
    const { result, isMoved } = sample
    if (result === 'unknown') return
    const { calls, gain, margin, step, successesToReset } = moveLimits
    const isGood = result === 'good'
    if (isGood && this.#successes + 1 === successesToReset) this.#trials.reset()
    // A target that gets calls needs no trial.
    this.#trials.hold(sample.respondedMs, trialBackoff.baseMs)
    this.#passedOver = 0
    if (isGood || result === 'unanswered') this.#room.record(sample)
    if (isGood || isOutage(result)) this.#failureRate += (penalties[result] - this.#failureRate) / calls
    else if (!isMoved) return
    if (!isOutage(result)) this.#rejectionRate += (penalties[result] - this.#rejectionRate) / calls
    this.#successes = isGood ? this.#successes + 1 : 0
    if (isGood) this.kept = Math.min(1, this.kept + step)
    else this.lastFailure = result
    if (isOutage(result)) {
      const best = others.reduce((least, other) => (other === this ? least : Math.min(least, other.#penalty)), Infinity)
      const kept = this.kept * (1 - gain * Math.max(0, this.#failureRate - best - margin))
      this.kept = kept < step ? 0 : kept
    }
    this.#isTrialDue = isGood && (this.isLeft || (isMoved && this.#penalty > margin))
  }

  /** Returns the target of a call, and records a trial. `targets` begins with the call's home, and is in the order of preference. */
  static choose(targets: readonly TargetHealth[], call: MovableCall, nowMs: number): TargetHealth {
    const home = targets[0]!
    if (call.point < home.keptWithoutTrials) return home
    const chosen = call.point < home.kept ? home : (TargetHealth.better(targets, call.point) ?? home)
    // The targets after a working one are not needed, so they get no trials.
    const passedOver = chosen !== home && chosen.works ? targets.slice(0, targets.indexOf(chosen)) : targets.filter(each => each !== chosen)
    return passedOver.find(each => each.#takesTrial(call, nowMs)) ?? chosen
  }

  /** Returns the target for a call that its home, the first of `targets`, does not keep. Undefined if none does better. */
  static better(targets: readonly TargetHealth[], point: number): TargetHealth | undefined {
    const home = targets[0]!
    let best: TargetHealth | undefined
    for (const target of targets) {
      if (target === home || target.#failureRate >= home.#failureRate) continue
      if (target.#penalty >= home.#failureRate) {
        // A limit must not send calls to a further target.
        if (isLimit(target.lastFailure)) break
      } else if (1 - point <= target.#room.fraction * (1 - home.kept)) {
        if (point < target.kept) return target
        if (best === undefined || target.#penalty < best.#penalty) best = target
      }
    }
    return best
  }

  /** True if most calls succeed here, so that a failed call may be repeated here. */
  get works(): boolean {
    return !this.isLeft && this.#penalty < moveLimits.leftBelow
  }

  get sparesLastResorts(): boolean {
    return this.#penalty < moveLimits.lastResortRate
  }

  hasRoomFor({ point }: Pick<MovableCall, 'point'>): boolean {
    return 1 - point <= this.#room.fraction
  }

  get #penalty(): number {
    return this.#failureRate + this.#rejectionRate
  }

  /** A trial that hangs or is rejected is not repeated, so it costs its call whatever the method. */
  #takesTrial({ isRepeatable }: MovableCall, nowMs: number): boolean {
    if (!this.isInDoubt) return false
    if (!this.#isTrialDue) {
      const isCheap = isRepeatable && this.lastFailure === 'unavailable'
      const isOverdue = ++this.#passedOver > moveLimits.callsBetweenTrials
      if (this.#trials.isOpen(nowMs) || !(isCheap || isOverdue)) return false
      this.#trials.trip(nowMs, trialBackoff)
    }
    this.#isTrialDue = false
    this.#passedOver = 0
    return true
  }
}
