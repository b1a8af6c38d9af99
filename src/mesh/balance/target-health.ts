/**
 * Collects the evidence by which a caller leaves a target (leaving.ts). A call that fails late says nothing about a target that has served
 * other calls meanwhile: it was a long poll or a stream.
 */
import type { OutlierLimits } from '../routing/balance-settings.ts'
import { afterCall, goodStanding, withTrial, type Evidence, type LeaveCause, type Standing } from './leaving.ts'
import { Silence } from './silence.ts'

/** A target must fail `MaxFailures` times for each of its instances, up to this many, so that outlier detection deals with single ones. */
const countedInstances = 3

/** Returns the number of consecutive failures after which a target is left; Infinity if it never is. */
export function failuresToLeave({ maxFailures, enforcingPercent }: OutlierLimits, instances: number): number {
  return enforcingPercent === 0 || maxFailures < 1 ? Infinity : maxFailures * Math.max(1, Math.min(instances, countedInstances))
}

/** True for the statuses with which a server says that it cannot serve. Any other error may be the request's fault. */
export function isUnavailable(status: number, grpcStatus: number): boolean {
  return (status >= 502 && status <= 504) || grpcStatus === grpcUnavailable || grpcStatus === grpcDeadlineExceeded
}

const grpcDeadlineExceeded = 4
const grpcUnavailable = 14

/** Each method takes the time at which the call began, and the present time. */
export class TargetHealth {
  standing: Standing = goodStanding
  readonly #maxFailures: () => number
  readonly #onChange: () => void
  readonly #silence = new Silence()
  #completedAtMs = -Infinity

  /** `onChange` is called when the target is left, and when it returns. */
  constructor(maxFailures: () => number, onChange: () => void = () => {}) {
    this.#maxFailures = maxFailures
    this.#onChange = onChange
  }

  /** Records that a response has begun, with any status but those of `isUnavailable`. */
  responded(begunMs: number, nowMs: number): void {
    this.#silence.responded(nowMs)
    if (this.standing !== goodStanding) this.#record('responded', begunMs, nowMs)
  }

  /** Records that such a response has ended. */
  completed(begunMs: number, nowMs: number): void {
    this.#completedAtMs = nowMs
    if (this.standing !== goodStanding) this.#record('completed', begunMs, nowMs)
  }

  /** Records that such a response has ended in a reset, a timeout, or a gRPC status of `isUnavailable`. */
  broke(begunMs: number, nowMs: number): void {
    if (this.#completedAtMs <= begunMs) this.#record('broke', begunMs, nowMs)
  }

  /** Records that a call has ended without such a response. */
  failed(cause: LeaveCause, begunMs: number, nowMs: number): void {
    if (!this.#silence.hasRespondedSince(begunMs)) this.#record(cause, begunMs, nowMs)
  }

  /** Records that the caller has given up before any response. */
  abandoned(begunMs: number, nowMs: number): void {
    if (this.#silence.abandoned(begunMs, nowMs)) this.#record('unanswered', begunMs, nowMs)
  }

  beginTrial(nowMs: number): void {
    this.standing = withTrial(this.standing, nowMs)
  }

  #record(evidence: Evidence, begunMs: number, nowMs: number): void {
    const wasLeft = this.standing.left !== undefined
    this.standing = afterCall(this.standing, evidence, this.#maxFailures(), begunMs, nowMs)
    if (wasLeft !== (this.standing.left !== undefined)) this.#onChange()
  }
}
