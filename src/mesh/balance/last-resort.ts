/**
 * A last resort is a healthy target that gets a call only if no other target can serve it. The agent names the cause in the target's
 * upstream resource. When a drain ends, the target gets its calls back gradually, because its caches and connections are cold.
 */

export const lastResortLimits = { returnMs: 30_000 } as const

export const ranks = { regular: 0, returning: 1, lastResort: 2 } as const

/** A denial is a decision, so a target that denies its own calls keeps them. It only takes none from the other last resorts. */
export function givesUpOwnCalls(cause: string | undefined): boolean {
  return cause !== undefined && cause !== 'denies'
}

export class LastResort {
  #cause: string | undefined
  /** Set while the calls return after a drain. */
  #returningSinceMs: number | undefined

  update(cause: string | undefined, nowMs: number): void {
    if (this.#cause === 'drained' && cause !== 'drained') this.#returningSinceMs = nowMs
    this.#cause = cause
  }

  /** False if the target keeps all of its own calls. */
  get isActive(): boolean {
    return this.#cause === undefined ? this.#returningSinceMs !== undefined : givesUpOwnCalls(this.#cause)
  }

  /** A call prefers the target with the lowest rank. Calls with a lower `point` in [0, 1) return first. */
  rankFor(point: number, nowMs: number): number {
    if (this.#cause !== undefined) return ranks.lastResort
    const returned = (nowMs - (this.#returningSinceMs ?? -Infinity)) / lastResortLimits.returnMs
    if (returned >= 1) this.#returningSinceMs = undefined
    return point < returned ? ranks.regular : ranks.returning
  }
}
