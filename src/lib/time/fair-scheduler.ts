/**
 * Divides the event loop among groups of work, by deficit round robin. Each group gets `turnMs` in every turn, and one that took longer
 * skips turns until it has made up for that. The loop never sleeps while work is waiting, so a group that is alone loses only some empty
 * turns.
 */

export const schedulerLimits = {
  turnMs: 0.25,
  /** Most time that a group may use at once. */
  burstMs: 1,
  /**
   * Most time that one step is charged. A longer delay is more likely a garbage collection or a descheduled process than the group's own
   * work.
   */
  maxChargeMs: 5,
  /**
   * A group's used time accumulates across turns of the event loop, and is reset after a pause of this length. A group with little work
   * therefore needs no callback at the end of each turn.
   */
  pauseMs: 5,
} as const

export interface Work {
  readonly hasStep: boolean
  step(): void
  /** Called with the duration of the last step. */
  took?(ms: number): void
}

export class FairScheduler {
  readonly now: () => number
  private readonly waiting = new Set<Work>()
  private spentMs = 0
  private lastWorkMs = 0
  private isScheduled = false

  constructor(now = () => performance.now()) {
    this.now = now
  }

  /** True if work may run at once. The caller must then report it to `charge`. */
  get hasTime(): boolean {
    return this.spentMs < schedulerLimits.burstMs && this.waiting.size === 0
  }

  get waitingCount(): number {
    return this.waiting.size
  }

  /** Charges the group for the time since `startMs`, and returns that time. */
  charge(startMs: number): number {
    const { pauseMs, maxChargeMs, burstMs } = schedulerLimits
    if (startMs - this.lastWorkMs > pauseMs && !this.isScheduled) this.spentMs = 0
    this.lastWorkMs = this.now()
    this.spentMs += Math.min(this.lastWorkMs - startMs, maxChargeMs)
    if (this.spentMs >= burstMs) this.schedule()
    return this.lastWorkMs - startMs
  }

  /** Runs the steps of `work` until it has none left, after the work that is already waiting. */
  enqueue(work: Work): void {
    this.waiting.add(work)
    this.schedule()
  }

  /** Resolves when work of unmeasurable duration may begin, and charges `estimateMs` for it. */
  reserve(estimateMs: number): Promise<void> {
    return new Promise(resolve => {
      const step = () => {
        work.hasStep = false
        this.charge(this.now() - estimateMs)
        resolve()
      }
      const work = { hasStep: true, step }
      this.enqueue(work)
    })
  }

  private schedule(): void {
    if (!this.isScheduled) setImmediate(this.beginTurn)
    this.isScheduled = true
  }

  private readonly beginTurn = (): void => {
    this.spentMs -= schedulerLimits.turnMs
    this.runNext()
  }

  private runNext(): void {
    if (this.spentMs >= schedulerLimits.burstMs) return void setImmediate(this.beginTurn)
    for (const work of this.waiting) {
      if (work.hasStep) return this.run(work)
      this.waiting.delete(work)
    }
    if (this.spentMs > 0) return void setImmediate(this.beginTurn)
    this.spentMs = 0
    this.isScheduled = false
  }

  /**
   * Runs one step. As with any callback of the event loop, the ticks and promises that it causes run before the next step. They count as
   * its time.
   */
  private run(work: Work): void {
    const startMs = this.now()
    const done = () => {
      const ms = this.charge(startMs)
      work.took?.(ms)
      if (!work.hasStep) this.waiting.delete(work)
      this.runNext()
    }
    queueMicrotask(() => process.nextTick(done))
    work.step()
  }
}
