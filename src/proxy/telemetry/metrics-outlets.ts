/**
 * Exports a proxy's metrics as its snapshot configures: on a dedicated port for Prometheus, and to statsd sinks. With several workers, the
 * supervisor runs these exporters. A failing exporter never keeps the proxy from serving.
 */
import { type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { hostPort } from '../../lib/net/address.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { addUp, merged, type MetricsJson } from '../../lib/metrics.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { closeAfterRequests } from '../../lib/net/http-closing.ts'
import { scrapeServer } from '../../lib/net/scrape-server.ts'
import { StatsdSink } from '../../lib/output/statsd.ts'
import { sinkAddress, type MetricsSettings } from '../../mesh/config/metrics-settings.ts'
import type { ListeningSockets, OutletSettings } from '../sockets/listening-sockets.ts'

export interface MetricsOutletsOptions {
  /** Returns the metrics of each process of the proxy. */
  read: () => Promise<MetricsJson[]>
  sockets: ListeningSockets
  /** The name under which the listening socket is registered. Default: `metricsSocket`. */
  socketName?: string
  /** Called when `unboundAddress` or `freePort` has changed. */
  onChange?: () => void
  logger: Logger
}

export const metricsSocket = 'metrics'

const retryMs = 5000

export class MetricsOutlets {
  readonly #options: MetricsOutletsOptions
  #settings: OutletSettings | undefined
  #port: ScrapePort | undefined
  #sinks: StatsdSink[] = []
  #closed = false

  constructor(options: MetricsOutletsOptions) {
    this.#options = options
  }

  /** The address for Prometheus, while it cannot be bound. */
  get unboundAddress(): string | undefined {
    return this.#port?.unboundAddress
  }

  /** The port that was taken for port 0, while it is open. */
  get freePort(): number | undefined {
    return this.#port?.freePort
  }

  apply(settings: OutletSettings): void {
    const before = this.#settings
    if (this.#closed || isSameJson(before, settings)) return
    this.#settings = settings
    const scrape = scrapeAddress(settings.metrics)
    if (!isSameJson(scrapeAddress(before?.metrics), scrape)) {
      void this.#port?.close()
      this.#port = scrape && new ScrapePort(scrape, () => this.#scrape(), this.#options)
    }
    for (const sink of this.#sinks) void sink.close()
    this.#sinks = (['statsd', 'dogstatsd'] as const).flatMap(dialect => this.#sink(dialect, settings) ?? [])
  }

  /** Releases the scrape port for a hot restart. Open connections are closed, too, or Prometheus would keep scraping the replaced process. */
  handOver(): void {
    this.#closed = true
    void this.#port?.close()
  }

  async close(): Promise<void> {
    this.handOver()
    await Promise.all([this.#port?.close(), ...this.#sinks.splice(0).map(sink => sink.close())])
  }

  #sink(dialect: 'statsd' | 'dogstatsd', { metrics, service, proxyId, datacenter }: OutletSettings): StatsdSink | undefined {
    const { read, logger } = this.#options
    const url = metrics?.[dialect]
    if (!metrics || url === undefined) return undefined
    const address = sinkAddress(url, process.env)
    if (!address) {
      logger.warn({ url }, `envoy_${dialect}_url does not result in udp://HOST:PORT; set its variable in the environment of this proxy`)
      return undefined
    }
    return new StatsdSink({
      ...address,
      dialect,
      prefix: ['isthmus'],
      tags: [`datacenter:${datacenter}`, `proxy:${proxyId}`, ...metrics.tags],
      everyMs: metrics.flushMs,
      read: async () => merged(await read(), { service }).getMetricsAsJSON(),
      logger,
    })
  }

  async #scrape(): Promise<string> {
    return addUp(await this.#options.read(), { service: this.#settings!.service })
  }
}

type Address = NonNullable<MetricsSettings['scrape']>

function scrapeAddress(metrics: MetricsSettings | undefined): Address | undefined {
  return metrics?.freeScrapeHost === undefined ? metrics?.scrape : { host: metrics.freeScrapeHost, port: 0 }
}

class ScrapePort {
  unboundAddress: string | undefined
  freePort: number | undefined
  readonly #text: () => Promise<string>
  readonly #options: MetricsOutletsOptions
  #server: Server | undefined
  #closing: Promise<void> | undefined
  #retry: NodeJS.Timeout | undefined
  #closed = false

  constructor(at: Address, text: () => Promise<string>, options: MetricsOutletsOptions) {
    this.#text = text
    this.#options = options
    void this.#listen(at)
  }

  async close(): Promise<void> {
    this.#closed = true
    clearTimeout(this.#retry)
    this.#setState(undefined, undefined)
    if (!this.#server) return
    this.#options.sockets.release(this.#server)
    await (this.#closing ??= closeAfterRequests(this.#server))
  }

  #setState(unboundAddress: string | undefined, freePort: number | undefined): void {
    if (unboundAddress === this.unboundAddress && freePort === this.freePort) return
    this.unboundAddress = unboundAddress
    this.freePort = freePort
    this.#options.onChange?.()
  }

  async #listen(at: Address): Promise<void> {
    const { sockets, socketName = metricsSocket, logger } = this.#options
    const address = hostPort(at.host, at.port)
    if (sockets.stopped) return
    try {
      this.#server = await sockets.listen(socketName, { address: at.host, port: at.port }, () => scrapeServer(this.#text))
      const { port } = this.#server.address() as AddressInfo
      this.#setState(undefined, at.port === 0 ? port : undefined)
      this.#server.on('error', error => logger.warn({ address, error: error.message }, 'accepting a connection failed'))
      if (this.#closed) await this.close()
      else logger.info({ address: hostPort(at.host, port) }, 'serving metrics for Prometheus')
    } catch (error) {
      if (this.#closed) return
      this.#setState(address, undefined)
      const next = at.port === 0 ? 'set an address of this host' : 'set its port to 0, so that each proxy takes a free one'
      if (!this.#retry) logger.warn({ address, error: messageOf(error) }, `cannot listen on envoy_prometheus_bind_addr: ${next}; retrying`)
      this.#retry = setTimeout(() => void this.#listen(at), retryMs).unref()
    }
  }
}
