/**
 * The inbound rates of the last minutes, in total and by peer. They are recorded even while the agent asks for no reports, so that a page
 * of the UI can show them as soon as it opens.
 */
import { historyLimits, type TrafficReport } from '../../wire/proxies/traffic-report.ts'
import type { TrafficSample } from './traffic-sample.ts'

/** Counts by peer. The key '' has the total of all callers. */
type Totals = Map<string, { calls: number; errors: number }>

const { points, stepMs, series } = historyLimits
const none = { calls: 0, errors: 0 }
const idle: Totals = new Map()

export class TrafficHistory {
  /** Rates, oldest first. */
  readonly #points: Totals[] = Array.from({ length: points }, () => idle)
  #last: { atMs: number; totals: Totals }

  constructor(first: TrafficSample) {
    this.#last = { atMs: first.atMs, totals: totalsOf(first) }
  }

  /** Adds a sample. After a gap, such as a control-plane outage, each missed point gets the average rate. */
  add(sample: TrafficSample): void {
    const last = this.#last
    const steps = Math.floor(sample.atMs / stepMs) - Math.floor(last.atMs / stepMs)
    if (steps === 0) return
    const totals = totalsOf(sample)
    const rate = (count: number) => Math.round((count * 100_000) / (sample.atMs - last.atMs)) / 100
    const rates: Totals = new Map()
    for (const [peer, { calls, errors }] of totals) {
      const before = last.totals.get(peer) ?? none
      if (calls + errors > before.calls + before.errors)
        rates.set(peer, { calls: rate(calls - before.calls), errors: rate(errors - before.errors) })
    }
    for (let i = 0; i < Math.min(steps, points); i++) this.#points.push(rates.size > 0 ? rates : idle)
    this.#points.splice(0, this.#points.length - points)
    this.#last = { atMs: sample.atMs, totals }
  }

  report(): Pick<TrafficReport, 'history'> {
    const peers = [...new Set(this.#points.flatMap(each => [...each.keys()]))].slice(0, series)
    const of = (peer: string, key: keyof typeof none) => this.#points.map(each => (each.get(peer) ?? none)[key])
    return peers.length === 0 ? {} : { history: peers.map(peer => ({ peer, calls: of(peer, 'calls'), errors: of(peer, 'errors') })) }
  }
}

function totalsOf({ callers }: TrafficSample): Totals {
  const totals: Totals = new Map()
  for (const each of callers.values()) {
    for (const peer of new Set(['', each.peer])) {
      const { calls, errors } = totals.get(peer) ?? none
      totals.set(peer, { calls: calls + each.requests + each.connections, errors: errors + each.errors + each.failedConnections })
    }
  }
  return totals
}
