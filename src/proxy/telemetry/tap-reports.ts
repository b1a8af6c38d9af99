/**
 * Sends the requests that match open taps to the agent, in batches. The proxy ends a tap when the agent no longer lists it, when a report is
 * answered with not-found, or after 30 failed reports in a row.
 */
import { MeshError } from '../../lib/errors.ts'
import { textOf } from '../../mesh/match/text.ts'
import type { CallFacts, RequestFacts } from '../../mesh/telemetry/request-facts.ts'
import { tapLimits, tapMatches, type TapReport, Tap, type TapEvent } from '../../mesh/telemetry/tap.ts'
import { internalApi } from '../../wire/proxies/internal-api.ts'
import type { InternalClient } from '../../api-client/internal-client.ts'
import { TokenBucket } from '../../lib/time/token-bucket.ts'

const limits = { batchMs: 200, retryMs: 1000, failures: 30 } as const

interface OpenTap {
  tap: Tap
  rate: TokenBucket
  events: TapEvent[]
  skipped: number
  failures: number
  isFirst: boolean
  /** Set from when a report is due until it is answered. */
  timer: NodeJS.Timeout | undefined
}

export class TapReports {
  readonly #agent: InternalClient
  readonly #onEnded: () => void
  readonly #abort = new AbortController()
  readonly #open = new Set<OpenTap>()
  #asked: ReadonlySet<string> = new Set()
  #proxyId = ''

  constructor(agent: InternalClient, onEnded: () => void) {
    this.#agent = agent
    this.#onEnded = onEnded
  }

  get isActive(): boolean {
    return this.#open.size > 0
  }

  update(proxyId: string, ask: unknown): void {
    const taps = ask === undefined ? [] : (Tap.array().safeParse(ask).data ?? [])
    const added = taps.filter(({ id }) => !this.#asked.has(id))
    this.#proxyId = proxyId
    this.#asked = new Set(taps.map(({ id }) => id))
    for (const open of this.#open) if (!this.#asked.has(open.tap.id)) this.#end(open)
    for (const tap of added) {
      const rate = new TokenBucket(tapLimits.eventsPerSecond, tapLimits.eventsPerSecond)
      const open: OpenTap = { tap, rate, events: [], skipped: 0, failures: 0, isFirst: true, timer: undefined }
      this.#open.add(open)
      // Send a first report at once, to tell the tap's reader that this proxy is attached.
      this.#reportAfter(0, open)
    }
  }

  add(call: CallFacts, request: RequestFacts): void {
    for (const open of this.#open) {
      if (!tapMatches(open.tap, call, request.path)) continue
      if (open.events.length < tapLimits.eventsPerSecond && open.rate.take(performance.now())) open.events.push(eventOf(call, request))
      else open.skipped += 1
      this.#reportAfter(limits.batchMs, open)
    }
  }

  close(): void {
    this.#abort.abort()
    for (const open of this.#open) this.#end(open)
  }

  #end(open: OpenTap): void {
    clearTimeout(open.timer)
    this.#open.delete(open)
    if (!this.isActive) this.#agent.close()
    this.#onEnded()
  }

  #reportAfter(ms: number, open: OpenTap): void {
    open.timer ??= setTimeout(() => void this.#report(open), ms).unref()
  }

  async #report(open: OpenTap): Promise<void> {
    const report: TapReport = { tap: open.tap.id, isFirst: open.isFirst, events: open.events.splice(0), skipped: open.skipped }
    open.skipped = 0
    try {
      await this.#agent.put(internalApi.tap(this.#proxyId), report, this.#abort.signal)
      open.failures = 0
      open.isFirst = false
    } catch (error) {
      open.skipped += report.skipped + report.events.length
      if (++open.failures >= limits.failures || (error instanceof MeshError && error.code === 'not-found')) this.#end(open)
    }
    open.timer = undefined
    if (!this.#open.has(open)) return
    if (open.failures > 0) this.#reportAfter(limits.retryMs, open)
    else if (open.events.length + open.skipped > 0) this.#reportAfter(limits.batchMs, open)
  }
}

const cut = (text: string) => text.slice(0, tapLimits.textLength)

function eventOf(call: CallFacts, { startMs, durationMs, path, requestBytes, responseBytes, traceId }: RequestFacts): TapEvent {
  const { door, protocol, method, status, grpcStatus, decision, reason, retried } = call
  return {
    time: new Date(startMs).toISOString(),
    door,
    caller: cut(call.caller),
    destination: cut(call.destination),
    protocol,
    method,
    path: textOf(cut(path)),
    status,
    ...(grpcStatus >= 0 && { grpcStatus }),
    milliseconds: Math.round(durationMs * 1000) / 1000,
    requestBytes,
    responseBytes,
    decision,
    intention: cut(call.intention),
    reason,
    detail: cut(call.detail),
    route: cut(call.route),
    target: cut(call.target),
    endpoint: cut(call.endpoint),
    retried,
    traceId,
  }
}
