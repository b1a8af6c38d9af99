/** GET /v1/agent/metrics: the agent's metrics in Consul's JSON or as Prometheus text. */
import type { MetricObjectWithValues, MetricValue } from 'prom-client'
import type { Registry } from '../../../../../lib/metrics.ts'
import { httpLimits } from '../../limits.ts'
import { bytes, json, type RawReply } from '../../reply.ts'
import type { LocalCall } from '../../route.ts'
import { consulNames } from './server-metrics.ts'

export async function metrics(call: LocalCall) {
  const registry = call.agent.metrics
  const accept = call.header('accept') ?? ''
  const wantsText = call.query.get('format') === 'prometheus' || /openmetrics|text\/plain\s*;\s*version=0\.0\.4/i.test(accept)
  return wantsText ? bytes(await registry.metrics(), registry.contentType) : json(await summary(registry))
}

/** Interval of the metrics stream, the same as Consul's aggregation interval. */
const everyMs = 10_000

/** Streams the metrics summary, first at once and then at each interval. `consul debug` collects this stream. */
export function metricsStream(call: LocalCall): RawReply {
  return {
    kind: 'stream',
    status: 200,
    headers: { 'Content-Type': 'application/json' },
    start(response) {
      const write = async () => {
        const text = JSON.stringify(await summary(call.agent.metrics))
        if (!response.destroyed && response.writableLength < httpLimits.streamBufferBytes) response.write(`${text}\n`)
      }
      const tell = () => void write().catch((error: Error) => response.destroy(error))
      tell()
      const timer = setInterval(tell, everyMs)
      response.once('close', () => clearInterval(timer))
    },
  }
}

async function summary(registry: Registry): Promise<unknown> {
  const all = await registry.getMetricsAsJSON()
  const memory = process.memoryUsage()
  return {
    Timestamp: `${new Date().toISOString().slice(0, 19).replace('T', ' ')} +0000 UTC`,
    Gauges: [
      // Clients expect these two names.
      { Name: 'consul.runtime.alloc_bytes', Value: memory.heapUsed, Labels: {} },
      { Name: 'consul.runtime.sys_bytes', Value: memory.rss, Labels: {} },
      ...rows(all, 'gauge', ({ value, labels }, name) => ({ Name: consulNames[name] ?? name, Value: value, Labels: texts(labels) })),
    ],
    Points: [],
    Counters: rows(all, 'counter', ({ value, labels }, name) => sample(name, value, value, labels)),
    Samples: all.filter(each => String(each.type) === 'histogram' || String(each.type) === 'summary').flatMap(distribution),
  }
}

function rows<T>(
  all: MetricObjectWithValues<MetricValue<string>>[],
  type: string,
  row: (value: MetricValue<string>, name: string) => T,
): T[] {
  return all.filter(each => String(each.type) === type).flatMap(each => each.values.map(value => row(value, each.name)))
}

/** The sum and count of a histogram as one sample for each set of labels. */
function distribution(metric: MetricObjectWithValues<MetricValue<string>>): unknown[] {
  const values = metric.values as (MetricValue<string> & { metricName?: string })[]
  return values
    .filter(each => each.metricName === `${metric.name}_sum`)
    .map(({ value, labels }) => {
      const key = JSON.stringify(labels)
      const count = values.find(each => each.metricName === `${metric.name}_count` && JSON.stringify(each.labels) === key)?.value ?? 0
      return sample(metric.name, count, value, labels)
    })
}

function sample(name: string, count: number, sum: number, labels: MetricValue<string>['labels']): unknown {
  const mean = count === 0 ? 0 : sum / count
  // Consul's clients decode the count as an integer.
  return { Name: name, Count: Math.round(count), Rate: 0, Sum: sum, Min: 0, Max: 0, Mean: mean, Stddev: 0, Labels: texts(labels) }
}

function texts(labels: MetricValue<string>['labels']): Record<string, string> {
  return Object.fromEntries(Object.entries(labels).map(([name, value]) => [name, String(value)]))
}
