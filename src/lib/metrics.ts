/**
 * Metrics with prom-client. Each started agent or proxy has its own registry, so that several can run in one process. Metrics are declared
 * in the metrics.ts files (agent/mesh/peering, agent/mesh/dns, proxy) and named isthmus_<area>_<noun>_<unit>.
 */
import { statSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import {
  AggregatorRegistry,
  collectDefaultMetrics,
  Registry,
  type Gauge,
  type Metric,
  type MetricObjectWithValues,
  type MetricValue,
  type PrometheusContentType,
} from 'prom-client'

export { Counter, Gauge, Histogram, Registry } from 'prom-client'

/** Interval of measuring the event loop's lag. prom-client's default of 10 ms would wake an idle proxy a hundred times a second. */
const loopLagMs = 250
const turnMs = 0.5
const pauseMs = 2
/** Metrics whose values include `loopLagMs`, because Node measures the whole time between two runs of its timer. */
const includesInterval = /^nodejs_eventloop_lag_(?:min|max|mean|p\d+)_seconds$/

/** A registry's metrics as JSON, as workers send them to the process that adds them up. */
export type MetricsJson = MetricObjectWithValues<MetricValue<string>>[]

/** Histogram bucket bounds for the latencies that an agent measures, in seconds. */
export const latencyBuckets = [0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1, 2.5, 10]

/** Content type of the text format. */
export const metricsType = Registry.PROMETHEUS_CONTENT_TYPE

/** Merges the metrics of several processes into one text. Each metric's `aggregator` decides how; the default is the sum. */
export async function addUp(parts: MetricsJson[], labels: Record<string, string> = {}): Promise<string> {
  const families = Map.groupBy(parts.flat(), ({ name }) => name).values()
  const texts = await inTurns(families, family => merged([family], labels).metrics())
  return texts.filter(text => text !== '\n').join('\n')
}

/** Like `getMetricsAsJSON`, but lets requests run in between. `labels` are added to the series that lack them. */
export function readMetrics(registry: Registry, labels: Record<string, string>): Promise<MetricsJson> {
  return inTurns(registry.getMetricsAsArray() as unknown as Readable[], async metric => {
    const single = new Registry()
    single.setDefaultLabels(labels)
    single.registerMetric(metric as unknown as Metric)
    return (await single.getMetricsAsJSON())[0]!
  })
}

/** Sleeps after each `turnMs`. Merely yielding to the event loop would still delay the app or another proxy on the same processor. */
async function inTurns<T, U>(items: Iterable<T>, map: (item: T) => Promise<U>): Promise<U[]> {
  const results: U[] = []
  let endMs = performance.now() + turnMs
  for (const item of items) {
    results.push(await map(item))
    if (performance.now() < endMs) continue
    await delay(pauseMs)
    endMs = performance.now() + turnMs
  }
  return results
}

/** Like `addUp`, but returns a registry. Both add `labels` to each series. */
export function merged(parts: MetricsJson[], labels: Record<string, string>): Registry {
  const registry = AggregatorRegistry.aggregate<PrometheusContentType>(parts)
  registry.setDefaultLabels(labels)
  return registry
}

/** The sum of all counters, to keep the counts of processes that have ended. */
export async function countersOf(parts: MetricsJson[]): Promise<MetricsJson> {
  const all = await AggregatorRegistry.aggregate(parts).getMetricsAsJSON()
  return all.filter(({ type }) => String(type) === 'counter' || String(type) === 'histogram')
}

/**
 * CPU, memory, event-loop lag and garbage collection of this process. Measured once however many components start in it: the timer and the
 * observer behind these metrics cannot be ended.
 */
let ofProcess: Registry | undefined

/** Creates a registry with process metrics, labelled with the component. No global state refers to it. */
export function createRegistry(component: string): Registry {
  if (ofProcess === undefined) {
    ofProcess = new Registry()
    collectDefaultMetrics({ register: ofProcess, eventLoopMonitoringPrecision: loopLagMs })
    countDescriptorsByStat(ofProcess)
  }
  const registry = new Registry()
  registry.setDefaultLabels({ component })
  for (const metric of ofProcess.getMetricsAsArray()) registry.registerMetric(viewOf(metric as unknown as Readable) as unknown as Metric)
  return registry
}

/** prom-client lists every descriptor, which blocks for milliseconds. From Linux 6.2 on, their number is the size of that directory. */
function countDescriptorsByStat(registry: Registry): void {
  const gauge = registry.getSingleMetric('process_open_fds') as (Gauge & { collect: () => void }) | undefined
  if (!gauge) return
  const list = gauge.collect.bind(gauge)
  gauge.collect = () => {
    const count = descriptorCount()
    if (count > 0) gauge.set(count)
    else list()
  }
}

function descriptorCount(): number {
  try {
    return statSync('/proc/self/fd').size
  } catch {
    return 0
  }
}

export interface MetricDescription {
  name: string
  help: string
  labelNames: string[]
  /** How the values of several workers are combined. Default: their sum. */
  aggregator?: 'sum' | 'min' | 'max'
}

/** A metric whose values are kept elsewhere, and read at each scrape. */
export function registerCollected(
  registry: Registry,
  type: 'counter' | 'gauge' | 'histogram',
  { name, help, labelNames, aggregator = 'sum' }: MetricDescription,
  values: () => { labels: object; value: number }[],
): void {
  const about = { name, help, type, aggregator }
  registry.registerMetric({ ...about, labelNames, get: async () => ({ ...about, values: values() }) } as unknown as Metric)
}

/**
 * Registers a counter that is read at each scrape; prom-client's own counter would hold a copy of each series between scrapes. Series at 0
 * are left out.
 */
export function registerCounter(
  registry: Registry,
  description: MetricDescription,
  read: () => Iterable<[labels: object, value: number]>,
): void {
  // Copy the labels, because a registry writes its default labels into the values that it reads.
  const values = () => [...read()].filter(([, value]) => value > 0).map(([labels, value]) => ({ labels: { ...labels }, value }))
  registerCollected(registry, 'counter', description, values)
}

/** The members of a metric that a registry uses. */
interface Readable {
  name: string
  get(): Promise<MetricObjectWithValues<MetricValue<string>>>
}

/** Wraps a metric of another registry. Its values are copied, because a registry writes its default labels into the values that it reads. */
function viewOf(metric: Readable): Readable {
  const correct = includesInterval.test(metric.name) ? lagOf : (value: number) => value
  return {
    name: metric.name,
    async get() {
      const read = await metric.get()
      return { ...read, values: read.values.map(each => ({ ...each, value: correct(each.value) })) }
    },
  }
}

/**
 * Subtracts the timer interval from a measurement, and returns 0 for an invalid one: without a sample since the last reading, Node reports
 * NaN as the mean and 2^63 ns as the minimum.
 */
function lagOf(measuredSeconds: number): number {
  return measuredSeconds < 1e9 ? Math.max(0, measuredSeconds - loopLagMs / 1000) : 0
}
