/** Metrics of the HTTP API. The label `route` is a row of the route table, never the path of a request, so the number of series is bounded. */
import { Counter, Histogram, latencyBuckets, type Registry } from '../../../lib/metrics.ts'
import type { Route } from './route.ts'

/** Records one response in the metrics. `ms` is undefined for a blocking query. */
export type CountAnswer = (route: Route, status: number, ms: number | undefined) => void

/** Registers the metrics once per registry, because one agent may run several HTTP servers. */
const known = new WeakMap<Registry, CountAnswer>()

export function apiMetrics(registry: Registry): CountAnswer {
  if (!known.has(registry)) known.set(registry, register(registry))
  return known.get(registry)!
}

function register(registry: Registry): CountAnswer {
  const byClass = [0, 0, 0, 0, 0, 0]
  void new Counter({
    name: 'isthmus_agent_http_requests_total',
    help: 'Requests that this agent has answered. Those that a client agent relays are counted by the server.',
    labelNames: ['class'],
    registers: [registry],
    collect() {
      this.reset()
      for (const digit of [2, 3, 4, 5]) this.inc({ class: `${digit}xx` }, byClass[digit])
    },
  })
  const durations = new Histogram({
    name: 'isthmus_agent_http_request_duration_seconds',
    help: 'Time to the first byte of API responses, excluding blocking queries.',
    labelNames: ['method', 'route'],
    buckets: latencyBuckets,
    registers: [registry],
  })
  return ({ method, path }, status, ms) => {
    byClass[Math.floor(status / 100)]! += 1
    if (ms !== undefined) durations.observe({ method, route: path }, ms / 1000)
  }
}
