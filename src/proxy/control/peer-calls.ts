/**
 * Reports which calls from and to peers have succeeded, for `isthmus status`. It compares samples of the counters, so a request costs
 * nothing, and reports each pair of services at most once in `repeatMs`.
 */
import { RecentMap } from '../../lib/collections/recent-map.ts'
import type { Plan } from '../../mesh/plan/plan.ts'
import { maxSightings, type PeerCall } from '../../wire/proxies/observed.ts'
import type { CallerCounts, Counts } from '../../wire/proxies/traffic-report.ts'
import type { TrafficSample } from './traffic-sample.ts'
import { shortened } from './traffic-targets.ts'

const repeatMs = 30_000

type Pair = Omit<PeerCall, 'ageMs'>

export class PeerCalls {
  readonly #send: (calls: PeerCall[]) => Promise<unknown>
  readonly #unreported = new Map<string, { pair: Pair; atMs: number }>()
  readonly #dueMs = new RecentMap<number>()

  constructor(send: (calls: PeerCall[]) => Promise<unknown>) {
    this.#send = send
  }

  /** Call it for each new sample. A call stays queued until a server has stored it. */
  async report(before: TrafficSample, after: TrafficSample, { self }: Plan): Promise<void> {
    if (before.counts !== after.counts && self.kind !== 'mesh-gateway')
      for (const pair of succeeded(before, after, self.service)) this.#unreported.set(JSON.stringify(pair), { pair, atMs: before.atMs })
    const due = [...this.#unreported].filter(([key]) => (this.#dueMs.get(key) ?? 0) <= after.atMs).slice(0, maxSightings)
    if (due.length === 0) return
    for (const [key] of due) this.#dueMs.set(key, after.atMs + repeatMs)
    await this.#send(due.map(([, { pair, atMs }]) => Object.assign({ ageMs: Math.round(after.atMs - atMs) }, pair)))
    for (const [key, call] of due) if (this.#unreported.get(key) === call) this.#unreported.delete(key)
  }
}

function* succeeded(before: TrafficSample, after: TrafficSample, own: string): Generator<Pair> {
  for (const [usage, counts] of after.callers) {
    const { service, caller, peer } = usage.labels
    if (peer && wasServed(before.callers.get(usage), counts)) yield { service, peer, remote: caller, isInbound: true }
  }
  for (const served of after.served.keys()) {
    const { service, peer } = served.target
    const total = (sample: TrafficSample) => goodRequests(sample.served.get(served)) + (sample.served.get(served)?.answered ?? 0)
    if (peer && total(after) > total(before)) yield { service: own, peer: shortened(peer), remote: shortened(service), isInbound: false }
  }
}

export function wasServed(before: CallerCounts | undefined, after: CallerCounts): boolean {
  const grew = (key: 'requests' | 'sentBytes' | 'receivedBytes' | 'failedConnections') => after[key] > (before?.[key] ?? 0)
  if (grew('requests')) return goodRequests(after) > goodRequests(before)
  // A pooled TCP connection may stay open for days, so its bytes count as calls.
  return after.connections > after.failedConnections && (grew('sentBytes') || (grew('receivedBytes') && !grew('failedConnections')))
}

function goodRequests(counts: Counts | undefined): number {
  return counts ? counts.requests - counts.errors - counts.clientErrors : 0
}
