/**
 * Decides when a caller leaves a target whose calls keep failing, when a trial call tests it, and when it gets its calls back. A trial is an
 * ordinary call that is sent there instead of to the target in use, so its failure reaches the caller. Trials are therefore few: one at a
 * time, and at growing intervals. All functions are pure; target-health.ts feeds them.
 */
import { failoverLimits, followHealth, type FailoverState } from './failover.ts'

export const leavingLimits = {
  /** The wait for the first trial. Each trial that does not pass adds this time to the next wait, up to `longestTrialMs`. */
  trialMs: 5000,
  longestTrialMs: 20_000,
  /** A target gets its calls back after this many consecutive trials have passed. */
  passes: 3,
  /** A target that is left again within this time of its return is flapping. Its waits double each time, up to `longestFlappingMs`. */
  stableMs: 120_000,
  longestFlappingMs: 300_000,
} as const

export type LeaveCause = 'errors' | 'unanswered'

export interface Absence {
  readonly cause: LeaveCause
  readonly sinceMs: number
  readonly trialAtMs: number
  /** Trials that have begun and not passed. */
  readonly trials: number
  /** Consecutive trials that have passed. */
  readonly passes: number
}

export interface Standing {
  /** Consecutive calls that got no good response. */
  readonly failures: number
  /** Calls whose good response has broken off since a call last completed. They are counted apart, because each of them began well. */
  readonly breaks: number
  /** How often the target was left without a stable time in between. */
  readonly leaves: number
  readonly returnedAtMs: number
  /** Set while the target is left. */
  readonly left: Absence | undefined
}

/** What a call has shown: a good response has begun or has ended, it has broken off, or the call has failed without one. */
export type Evidence = 'responded' | 'completed' | 'broke' | LeaveCause

export const goodStanding: Standing = { failures: 0, breaks: 0, leaves: 0, returnedAtMs: -Infinity, left: undefined }

/** Returns the standing after a call that began at `begunMs`, or the same object if nothing has changed. */
export function afterCall(standing: Standing, evidence: Evidence, maxFailures: number, begunMs: number, nowMs: number): Standing {
  const { left, failures, breaks } = standing
  if (left !== undefined) return begunMs < left.sinceMs ? standing : afterTrial(standing, left, evidence, nowMs)
  if (evidence === 'responded') return failures === 0 ? standing : { ...standing, failures: 0 }
  if (evidence === 'completed') return breaks === 0 ? standing : { ...standing, breaks: 0 }
  if (failures + breaks + 1 < maxFailures)
    return evidence === 'broke' ? { ...standing, breaks: breaks + 1 } : { ...standing, failures: failures + 1 }
  const leaves = nowMs - standing.returnedAtMs < leavingLimits.stableMs ? standing.leaves + 1 : 1
  const cause = evidence === 'broke' ? 'errors' : evidence
  return {
    ...standing,
    failures: 0,
    breaks: 0,
    leaves,
    left: { cause, sinceMs: nowMs, trialAtMs: nowMs + waitMs(leaves, 0), trials: 0, passes: 0 },
  }
}

/** A trial passes when its response begins, because a stream may never end. */
function afterTrial(standing: Standing, left: Absence, evidence: Evidence, nowMs: number): Standing {
  if (evidence === 'completed') return standing
  if (evidence !== 'responded') {
    // After a pass, the next trial was due at once. That pass no longer counts.
    const trials = left.trials + (left.passes > 0 ? 1 : 0)
    const trialAtMs = left.passes > 0 ? nowMs + waitMs(standing.leaves, trials) : left.trialAtMs
    return { ...standing, left: { ...left, cause: evidence === 'broke' ? 'errors' : evidence, trialAtMs, trials, passes: 0 } }
  }
  if (left.passes + 1 >= leavingLimits.passes) return { ...standing, returnedAtMs: nowMs, left: undefined }
  return { ...standing, left: { ...left, trialAtMs: nowMs, trials: Math.max(0, left.trials - 1), passes: left.passes + 1 } }
}

/** Records that a trial begins. The next one is due after a wait, or as soon as this one has passed. */
export function withTrial(standing: Standing, nowMs: number): Standing {
  const { left, leaves } = standing
  return left ? { ...standing, left: { ...left, trialAtMs: nowMs + waitMs(leaves, left.trials + 1), trials: left.trials + 1 } } : standing
}

function waitMs(leaves: number, trials: number): number {
  const { trialMs, longestTrialMs, longestFlappingMs } = leavingLimits
  return Math.max(Math.min(trialMs * 2 ** (leaves - 1), longestFlappingMs), Math.min(trialMs * (trials + 1), longestTrialMs))
}

/** A target of a resolver, in the order of preference. */
export interface Candidate {
  /** False if it has no healthy endpoint that can be reached. */
  readonly reaches: boolean
  readonly standing: Standing
}

/** Chooses the target in use. If all are left, calls still go to one, so that callers get the app's own responses. */
export function chooseTarget(state: FailoverState, targets: readonly Candidate[], nowMs: number): FailoverState {
  let usable = targets.map(({ reaches, standing }) => reaches && standing.left === undefined)
  if (!usable.includes(true)) usable = targets.map(({ reaches, standing }) => reaches && standing.left?.cause === 'errors')
  if (!usable.includes(true)) usable = targets.map(({ reaches }) => reaches)
  // A target that has just passed its trials need not prove itself once more.
  const hasPassed = (at: number) => nowMs - targets[at]!.standing.returnedAtMs < failoverLimits.failBackMs && !targets[at]!.standing.left
  return followHealth(state, usable, nowMs, failoverLimits.failBackMs, hasPassed)
}

/** True if the target at this index is left although calls would go there. Only such a target gets trials. */
export function isMissed(targets: readonly Candidate[], at: number, current: number): boolean {
  const { reaches, standing } = targets[at]!
  return reaches && standing.left !== undefined && (at < current || targets[current]?.standing.left !== undefined)
}

/** Returns the index of the target whose trial is due, or -1. */
export function dueTrial(targets: readonly Candidate[], current: number, nowMs: number): number {
  return targets.findIndex(({ standing }, at) => isMissed(targets, at, current) && standing.left!.trialAtMs <= nowMs)
}
