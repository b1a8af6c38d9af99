/**
 * Computes each view once for all browsers with the same permissions, and again only after one of its topics has changed. Expensive views
 * are recomputed less often, so that a busy catalog and many open pages do not multiply the load.
 */
import { hash } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { readTogether } from '../../../state/catalog/tables/read-set.ts'
import { RowsState, ValueState, type ViewState } from './view-state.ts'
import type { View, ViewCall } from './view.ts'

export const viewLimits = {
  /** Refresh interval of views that change without a write. */
  volatileMs: 2000,
  /** A view is dropped after its topics have been quiet for this time, or when it has been outdated and unread for this time. */
  keptMs: 60_000,
  /**
   * After a view is computed, it is not recomputed for this multiple of its compute time, or for the pause that browsers are told to make
   * if that is longer. `maxDelayMs` caps the delay.
   */
  restFactor: 100,
  maxDelayMs: 2000,
  /** Target interval between two responses, across all browsers. */
  answerEveryMs: 100,
  maxPauseMs: 5000,
  /** Beyond this number, views that no request waits for are dropped. */
  keptViews: 1000,
} as const

export interface SharedView {
  state: ViewState
  isCurrent: boolean
  /** The error of an asynchronous view that failed. */
  failure?: unknown
  /** Called when the view should be read again. */
  waiting: Set<() => void>
}

export class SharedViews {
  readonly #views = new Map<string, SharedView & { dropped: AbortController; expiry?: NodeJS.Timeout }>()
  #nextAnswerMs = 0

  /** Returns the cached view, and recomputes it if it is outdated. Errors of the view are rethrown. */
  read(key: string, view: View<unknown>, call: Omit<ViewCall, 'identity'>): SharedView {
    const holder = call.token === undefined ? '' : hash('sha256', call.token)
    const id = `${call.caller.authorizer.id} ${holder} ${call.agent.resolver.mode} ${key}`
    const before = this.#views.get(id)
    if (before?.isCurrent) return before
    const warming = before ? undefined : view.warmUp?.(call.unfiltered)
    if (warming) {
      const waiting = new Set<() => void>()
      void warming.then(() => waiting.forEach(wake => wake()))
      return { state: new ValueState(), isCurrent: false, waiting }
    }
    if (!before) this.#makeRoom()
    const tookMs = stopwatch()
    const state: ViewState = before?.state ?? (view.hasRows ? new RowsState() : new ValueState())
    const { value, topics } = readTogether(reads => view.read({ ...call, identity: state }, reads))
    const shared: NonNullable<typeof before> = { state, isCurrent: true, waiting: new Set(), dropped: new AbortController() }
    const wakeAll = () => shared.waiting.forEach(wake => wake())
    // An asynchronous view, which queries other servers, must not delay the other views of the request.
    const loading =
      value instanceof Promise
        ? value
            .then(
              found => state.set(found),
              (error: unknown) => (shared.failure = error),
            )
            .then(wakeAll)
        : state.set(value)
    clearTimeout(before?.expiry)
    this.#views.set(id, shared)
    const { unfiltered } = call
    const changed = unfiltered.waitFor(
      topics,
      unfiltered.revision,
      // All volatile views expire at the same moments, so that one response updates them all.
      view.isVolatile ? viewLimits.volatileMs - (performance.now() % viewLimits.volatileMs) + 1 : viewLimits.keptMs,
      shared.dropped.signal,
    )
    const restMs = view.isEdited
      ? 0
      : Math.min(viewLimits.maxDelayMs, Math.max(tookMs() * viewLimits.restFactor, this.#nextAnswerMs - performance.now()))
    void Promise.all([changed, Promise.resolve(loading), sleep(restMs, undefined, { ref: false })]).then(() => {
      shared.isCurrent = false
      if (this.#views.get(id) === shared) shared.expiry = setTimeout(() => this.#views.delete(id), viewLimits.keptMs).unref()
      wakeAll()
    })
    return shared
  }

  #makeRoom(): void {
    if (this.#views.size < viewLimits.keptViews) return
    for (const [id, { waiting, expiry, dropped }] of this.#views) {
      if (waiting.size > 0) continue
      clearTimeout(expiry)
      dropped.abort()
      this.#views.delete(id)
      return
    }
  }

  /** Returns how long a browser should wait before its next request. Call it once for each response. */
  pauseMs(): number {
    const nowMs = performance.now()
    this.#nextAnswerMs = Math.min(Math.max(this.#nextAnswerMs, nowMs) + viewLimits.answerEveryMs, nowMs + viewLimits.maxPauseMs)
    return Math.round(this.#nextAnswerMs - nowMs)
  }
}

/**
 * Measures work in ms, as the smaller of elapsed and CPU time. Elapsed time alone would include other processes, and CPU time alone other
 * threads.
 */
function stopwatch(): () => number {
  const [beganMs, usage] = [performance.now(), process.cpuUsage()]
  return () => Math.min(performance.now() - beganMs, process.cpuUsage(usage).user / 1000)
}
