/**
 * Serves the metrics of all proxies on an agent's host at one address, because they cannot share a port. The address of
 * `telemetry.host_metrics_address` also has the agent's own metrics. On a host of `isthmus up`, this serves the
 * `envoy_prometheus_bind_addr` of proxy-defaults, too.
 */
import type { Server } from 'node:http'
import type { Logger } from '../../../lib/log.ts'
import { MetricsAnswer } from '../../../wire/proxies/proxy-queries.ts'
import { compareText } from '../../../lib/collections/order.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { addUp, Gauge, readMetrics, Registry, type MetricsJson } from '../../../lib/metrics.ts'
import { type HostPort, hostPort, splitHostPort } from '../../../lib/net/address.ts'
import { scrapeServer } from '../../../lib/net/scrape-server.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import { metricsSettings } from '../../../mesh/config/metrics-settings.ts'
import { nodeApi } from '../../../wire/cluster/node-link.ts'
import type { ServerLink } from '../../client/link/server-link.ts'
import type { ProxyQueries } from '../../mesh/traffic/proxy-queries.ts'
import type { ServerParts } from '../../apis/http/parts.ts'

/** Prometheus gives up after 10 s by default. */
const collectTimeoutMs = 5000
const proxiesAtOnce = 8
const retryMs = 5000

type Parts = Pick<ServerParts, 'tables' | 'traffic' | 'metrics' | 'config'>

export function serveHostMetrics(address: string | undefined, parts: Parts, logger: Logger): { close(): void } {
  const fixed = splitHostPort(address ?? '')
  const serve = (at: HostPort, withAgent: boolean) => {
    const server = scrapeServer(() => hostMetrics(parts, withAgent))
    return keepListening(server, at, logger)
  }
  const closeFixed = fixed && serve(fixed, true)
  const defaults = () => parts.tables.configEntry('proxy-defaults', 'global')
  let central: { at: HostPort; close: () => void } | undefined
  const follow = () => {
    const at = isHostOfUp(parts.config.nodeMeta) ? metricsSettings(undefined, defaults().value?.config)?.scrape : undefined
    if (isSameJson(at, central?.at)) return
    central?.close()
    central = at && !isSameJson(at, fixed) ? { at, close: serve(at, false) } : undefined
  }
  const subscription = parts.tables.subscribe(() => defaults().topics, follow)
  follow()
  return {
    close() {
      subscription.close()
      central?.close()
      closeFixed?.()
    },
  }
}

/** Only a server can query proxies, so a client agent asks one. Without an answer, it serves only its own metrics. */
export function serveClientMetrics(address: string | undefined, link: ServerLink, metrics: Registry, logger: Logger): { close(): void } {
  const at = splitHostPort(address ?? '')
  const render = async () => {
    const ofProxies = await link.call(nodeApi.metrics, Buffer.from('{}'), { timeoutMs: collectTimeoutMs + 1000 }).then(
      reply => JSON.parse(reply.toString()) as MetricsJson[],
      () => [],
    )
    return addUp([await readMetrics(metrics, { component: 'agent' }), ...ofProxies])
  }
  return { close: at ? keepListening(scrapeServer(render), at, logger) : () => {} }
}

/** A taken port must not stop the agent. Returns the function that closes the server. */
function keepListening(server: Server, { host, port }: HostPort, logger: Logger): () => void {
  let retry: NodeJS.Timeout | undefined
  const listen = () => server.listen(port, host || undefined)
  server.on('error', error => {
    if (!retry) logger.warn({ address: hostPort(host, port), error: error.message }, 'cannot serve the metrics of this host; retrying')
    if (!server.listening) retry = setTimeout(listen, retryMs).unref()
  })
  listen()
  return () => {
    clearTimeout(retry)
    server.close().closeAllConnections()
  }
}

async function hostMetrics({ traffic: { queries }, metrics, config }: Parts, withAgent: boolean): Promise<string> {
  const own = withAgent ? [await readMetrics(metrics, { component: 'agent' })] : []
  return addUp([...own, ...(await proxyMetrics(queries, config.nodeName))])
}

export async function proxyMetrics(queries: ProxyQueries, node: string): Promise<MetricsJson[]> {
  const endMs = performance.now() + collectTimeoutMs
  const proxies = queries.on(node).sort((a, b) => compareText(a.kind, b.kind))
  const firstSidecar = proxies.find(each => each.kind === 'sidecar')
  const status = new Registry()
  const answered = new Gauge({
    name: 'isthmus_host_proxy_scraped',
    help: '1 if a connected proxy of this host has sent its metrics for this scrape, else 0.',
    labelNames: ['proxy'],
    registers: [status],
  })
  const all: MetricsJson[] = []
  const work = async () => {
    for (let each = proxies.shift(); each; each = proxies.shift()) {
      const answer = await queries.ask(
        each,
        { kind: 'metrics', withProcess: each === firstSidecar },
        MetricsAnswer,
        endMs - performance.now(),
      )
      answered.set({ proxy: each.proxyId }, answer ? 1 : 0)
      if (answer) all.push(labelled(answer.own, { proxy: each.proxyId, service: each.service }), labelled(answer.process, {}))
    }
  }
  await Promise.all(Array.from({ length: proxiesAtOnce }, work))
  return [...all, await status.getMetricsAsJSON()]
}

function labelled(families: MetricsAnswer['own'], labels: object): MetricsJson {
  for (const { values } of families) for (const each of values) each.labels = { ...labels, ...each.labels }
  return families.map(each => Object.assign(each, { aggregator: 'sum' })) as unknown as MetricsJson
}
