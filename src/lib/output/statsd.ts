/**
 * Sends metrics to statsd or DogStatsD over UDP: gauges as they are, counters and the parts of histograms as their increase since the last flush. A sink
 * that is missing or has no address yet never stops the process: its name is looked up at each flush.
 */
import { createSocket } from 'node:dgram'
import { isIP } from 'node:net'
import { hostPort } from '../net/address.ts'
import { systemResolver } from '../dial/resolver.ts'
import { messageOf } from '../errors.ts'
import type { Logger } from '../log.ts'
import type { MetricsJson } from '../metrics.ts'

export interface StatsdOptions {
  host: string
  port: number
  /** DogStatsD gets labels as tags. For statsd, the label values are appended to the name. */
  dialect: 'statsd' | 'dogstatsd'
  /** Components that precede each metric name. */
  prefix: readonly string[]
  /** Tags as `name:value`, added to each metric. DogStatsD only. */
  tags: readonly string[]
  everyMs: number
  read: () => Promise<MetricsJson>
  logger: Logger
}

/** Largest datagram. It fits into one Ethernet frame, also over IPv6. */
const datagramBytes = 1432
/** A last flush delays the end of the process by this time at most. */
const closingMs = 500

export class StatsdSink {
  readonly #options: StatsdOptions
  readonly #timer: NodeJS.Timeout
  /** Totals of the last flush, by name and tags. */
  #totals = new Map<string, number>()
  #flushing: Promise<void> | undefined
  #problem = ''

  constructor(options: StatsdOptions) {
    this.#options = options
    // Record the current totals without sending them, because a sink with other settings may already have sent them.
    void this.#alone(async () => void this.#lines(await options.read()))
    this.#timer = setInterval(() => void this.#alone(() => this.#flush()), options.everyMs).unref()
  }

  /** Sends what was counted since the last flush. */
  async close(): Promise<void> {
    clearInterval(this.#timer)
    const flushed = Promise.resolve(this.#flushing).then(() => this.#alone(() => this.#flush()))
    await Promise.race([flushed, new Promise(resolve => setTimeout(resolve, closingMs).unref())])
  }

  /** Runs `work` and logs its failure. It is skipped while a previous call is still running. */
  #alone(work: () => Promise<void>): Promise<void> {
    const { host, port, dialect, logger } = this.#options
    const failed = (error: unknown) => {
      if (this.#problem === messageOf(error)) return
      this.#problem = messageOf(error)
      logger.warn({ address: hostPort(host, port), error: this.#problem }, `failed to send metrics to ${dialect}; retrying at each flush`)
    }
    return (this.#flushing ??= work()
      .catch(failed)
      .finally(() => (this.#flushing = undefined)))
  }

  async #flush(): Promise<void> {
    const { host, port, read } = this.#options
    const found = await systemResolver.resolve(host || '127.0.0.1')
    // UDP cannot tell which address of `localhost` is served. Most sinks listen on IPv4.
    const address = found.find(each => isIP(each) === 4) ?? found[0]!
    const lines = this.#lines(await read())
    const socket = createSocket(isIP(address) === 6 ? 'udp6' : 'udp4')
    try {
      for (const datagram of packed(lines)) {
        await new Promise<void>((resolve, reject) => {
          socket.removeAllListeners('error').on('error', reject)
          socket.send(datagram, port, address, error => (error ? reject(error) : resolve()))
        })
      }
      this.#problem = ''
    } finally {
      socket.close()
    }
  }

  #lines(metrics: MetricsJson): string[] {
    const lines: string[] = []
    const counted = new Map<string, { name: string; tags: string; total: number }>()
    for (const metric of metrics) {
      for (const { value, labels, metricName = metric.name } of metric.values as ((typeof metric.values)[0] & { metricName?: string })[]) {
        if (!Number.isFinite(value)) continue
        const { name, tags } = this.#seriesOf(metricName, labels)
        // Labels that differ only in replaced characters are one series.
        if (String(metric.type) !== 'gauge') counted.set(name + tags, { name, tags, total: value + (counted.get(name + tags)?.total ?? 0) })
        // For statsd, a signed value means a relative change, so a negative gauge is first set to 0.
        else lines.push(`${value < 0 && this.#options.dialect === 'statsd' ? `${name}:0|g\n` : ''}${name}:${decimal(value)}|g${tags}`)
      }
    }
    for (const [key, { name, tags, total }] of counted) {
      const increase = total - (this.#totals.get(key) ?? 0)
      if (increase > 0) lines.push(`${name}:${decimal(increase)}|c${tags}`)
    }
    this.#totals = new Map([...counted].map(([key, { total }]) => [key, total]))
    return lines
  }

  #seriesOf(metric: string, labels: Partial<Record<string, string | number>>): { name: string; tags: string } {
    const { dialect, prefix, tags } = this.#options
    const pairs = Object.keys(labels)
      .sort()
      .map(name => [name, String(labels[name])] as const)
    const parts = [...prefix, metric.replace(/^isthmus_/, ''), ...(dialect === 'statsd' ? pairs.map(([, value]) => value || 'none') : [])]
    const all = dialect === 'statsd' ? [] : [...tags, ...pairs.filter(([, value]) => value !== '').map(pair => pair.join(':'))]
    return {
      name: parts.map(part => part.replaceAll(/[^\w-]/g, '_')).join('.'),
      tags: all.length === 0 ? '' : `|#${all.map(tag => tag.replaceAll(/[^\p{L}\w:./-]/gu, '_')).join(',')}`,
    }
  }
}

function decimal(value: number): number {
  return Number(value.toFixed(6))
}

function* packed(lines: readonly string[]): Generator<string> {
  let datagram = ''
  for (const line of lines) {
    if (datagram !== '' && Buffer.byteLength(datagram + line) >= datagramBytes) {
      yield datagram
      datagram = ''
    }
    datagram += `${line}\n`
  }
  if (datagram !== '') yield datagram
}
