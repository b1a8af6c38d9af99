/**
 * Chooses the resolver target that requests use: the first usable one. Requests fail over from an unusable target at once; a better target
 * is used again only after it has been usable for a while without interruption, so that requests do not alternate with an unstable one.
 * In-flight requests stay with their target.
 */

export const failoverLimits = { failBackMs: 10_000 } as const

export interface FailoverState {
  /** Index of the target in use. */
  readonly current: number
  /** For each target before `current`: since when it has been usable; undefined if it is not. */
  readonly usableSinceMs: readonly (number | undefined)[]
}

export const firstTarget: FailoverState = { current: 0, usableSinceMs: [] }

/**
 * Returns the new state for the current health, or the same object if nothing changed. If no target is usable, the current one stays
 * selected, so that its errors explain the failure. A better target for which `isProven` holds is used again at once.
 */
export function followHealth(
  state: FailoverState,
  usable: readonly boolean[],
  nowMs: number,
  failBackMs: number = failoverLimits.failBackMs,
  isProven?: (index: number) => boolean,
): FailoverState {
  const { current } = state
  if (current === 0 && usable[0] === true) return state
  const usableSinceMs: (number | undefined)[] = []
  for (let i = 0; i < current; i++) usableSinceMs.push(usable[i] === true ? (state.usableSinceMs[i] ?? nowMs) : undefined)
  const back = usableSinceMs.findIndex((since, i) => since !== undefined && (nowMs - since >= failBackMs || isProven?.(i)))
  if (back >= 0) return moved(back, usableSinceMs)
  if (current < usable.length && usable[current] === true)
    return isSame(usableSinceMs, state.usableSinceMs) ? state : { current, usableSinceMs }
  // The current target is unusable, so switch at once to the first usable one.
  const next = usable.indexOf(true)
  if (next < 0) return current < usable.length ? state : firstTarget
  return moved(next, usableSinceMs)
}

function moved(to: number, usableSinceMs: readonly (number | undefined)[]): FailoverState {
  return { current: to, usableSinceMs: Array.from({ length: to }, (_, i) => usableSinceMs[i]) }
}

function isSame(a: readonly unknown[], b: readonly unknown[]): boolean {
  return a.length === b.length && a.every((each, i) => each === b[i])
}
