/**
 * A work queue reconciles keys one at a time, in the order of their changes, and retries a key that failed. It runs only on the leader, and
 * only while the informer caches that it needs are current.
 */
import type { PartitionParts } from '../../agent/apis/http/parts.ts'
import type { Closing } from '../../lib/closing.ts'
import { messageOf } from '../../lib/errors.ts'
import { retryAfterMsOf } from '../api/client.ts'
import type { Mirror } from '../api/informer.ts'
import type { Cluster } from '../cluster.ts'

/** The dependencies of the controllers of one admin partition. */
export interface Scope {
  cluster: Cluster
  parts: PartitionParts
  closing: Closing
}

interface Work {
  name: string
  needs: readonly Pick<Mirror<unknown>, 'isCurrent'>[]
  /** Lists all keys, which are reconciled periodically and whenever the queue resumes. Default: only the empty key. */
  keys?: () => Iterable<string>
  reconcile(key: string): Promise<unknown>
}

const tickMs = 250
const retryMs = 2000
const resyncMs = 30_000

export class WorkQueue {
  readonly #scope: Scope
  readonly #work: Work
  readonly #pending = new Set<string>()
  readonly #failed = new Map<string, { problem: string; retryAtMs: number }>()
  #running: Promise<void> | undefined
  #resyncAtMs = 0
  /** The end of a pause that the API server requested with Retry-After. All keys are reconciled after the pause. */
  #pausedUntilMs = 0
  #isClosed = false

  constructor(scope: Scope, work: Work) {
    this.#scope = scope
    this.#work = work
    scope.closing.keep(setInterval(() => this.#tick(), tickMs).unref(), timer => {
      clearInterval(timer)
      this.#isClosed = true
      return this.#running
    })
  }

  add(key = ''): void {
    if (!this.#isActive()) return
    this.#pending.add(key)
    this.#running ??= this.#drain()
  }

  /** Subscribes to an informer's cache, and on each change queues the keys that `keysOf` returns. */
  follow<T>(
    mirror: Mirror<T>,
    keysOf: (current: T | undefined, former: T | undefined) => string | readonly string[] | undefined = () => '',
  ): this {
    const subscription = mirror.onChange((current, former) => {
      if (this.#isActive()) for (const key of [keysOf(current, former) ?? []].flat()) this.add(key)
    })
    this.#scope.closing.keep(subscription)
    return this
  }

  followTopics(...topics: string[]): this {
    const subscription = this.#scope.parts.tables.subscribe(
      () => topics,
      () => this.add(),
    )
    this.#scope.closing.keep(subscription)
    return this
  }

  #isActive(): boolean {
    const mayWork = !this.#isClosed && this.#scope.cluster.agent.servers.isLeading && performance.now() >= this.#pausedUntilMs
    const isActive = mayWork && this.#work.needs.every(each => each.isCurrent)
    if (!isActive) this.#resyncAtMs = 0
    return isActive
  }

  #tick(): void {
    if (!this.#isActive()) return
    const nowMs = performance.now()
    for (const [key, { retryAtMs }] of this.#failed) if (nowMs >= retryAtMs) this.add(key)
    if (nowMs < this.#resyncAtMs) return
    this.#resyncAtMs = nowMs + resyncMs
    for (const key of this.#work.keys?.() ?? ['']) this.add(key)
  }

  async #drain(): Promise<void> {
    // Yield once, so that changes which arrive together are reconciled together.
    await new Promise(setImmediate)
    for (const key of this.#pending) {
      this.#pending.delete(key)
      const before = this.#failed.get(key)
      this.#failed.delete(key)
      try {
        if (this.#isActive()) await this.#work.reconcile(key)
      } catch (error) {
        const problem = messageOf(error)
        if (problem !== before?.problem && !this.#isClosed)
          this.#scope.cluster.logger.warn({ key, problem }, `cannot reconcile ${this.#work.name}; retrying`)
        this.#pausedUntilMs = performance.now() + retryAfterMsOf(error)
        this.#failed.set(key, { problem, retryAtMs: performance.now() + retryMs })
      }
    }
    this.#running = undefined
  }
}
