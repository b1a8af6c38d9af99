/**
 * Admin HTTP server of a proxy: readiness, metrics, the compiled plan and the certificates, on loopback only and without private keys. The
 * server is read-only, except for updates of TTL checks. Requests with a host name other than `localhost` are refused, so that no web page
 * can reach the server by DNS rebinding.
 */
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { isIP, type AddressInfo } from 'node:net'
import { pipeline } from 'node:stream/promises'
import { MeshError } from '../lib/errors.ts'
import { addUp, metricsType, type MetricsJson } from '../lib/metrics.ts'
import { isLoopbackHost } from '../lib/net/address.ts'
import { closeAfterRequests, keepNewConnections } from '../lib/net/http-closing.ts'
import { takeReport, type TakeReport } from './check-reports.ts'
import { adminSocket, type ListeningSockets } from './sockets/listening-sockets.ts'

/**
 * Supplies the admin server's data, from one process or from several workers. In a process that runs several sidecars, `id` selects one by
 * its proxy ID or its service ID.
 */
export interface AdminSource {
  /** Returns the metrics, with one entry for each process. */
  metrics: (id?: string) => Promise<MetricsJson[]>
  /** Returns the same metrics in the Prometheus text format. Set only if the source can render that text more cheaply itself. */
  metricsText?: () => AsyncIterable<string>
  /** Lists the reasons why the proxy is not ready; empty if it is ready. */
  notReady: (id?: string) => string[] | Promise<string[]>
  plan: (id?: string) => unknown
  certs: (id?: string) => unknown
  /** Receives the app's TTL check updates. Set only if this process runs the service's health checks. */
  report?: TakeReport | undefined
}

export interface AdminServer {
  port: number
  close(): Promise<void>
}

export async function startAdminServer(
  at: { host: string; port: number },
  source: AdminSource,
  sockets: ListeningSockets,
): Promise<AdminServer> {
  const { host, port } = at
  if (!isLoopbackHost(host)) throw new MeshError('invalid', `the admin address ${host} is not a loopback address: use 127.0.0.1`)
  const make = () => {
    const server = createServer({ requestTimeout: 10_000, headersTimeout: 5000, maxHeaderSize: 16_384 }, (request, response) => {
      answer(request, response, source).catch((error: unknown) => response.destroy(error as Error))
    })
    server.maxConnections = 64
    return keepNewConnections(server)
  }
  const server = await sockets.listen(adminSocket, { address: host, port }, make).catch((error: NodeJS.ErrnoException) => {
    throw new MeshError('unavailable', `cannot listen on the admin address ${host}:${port} (${error.code}): choose another one`)
  })
  return {
    port: (server.address() as AddressInfo).port,
    close() {
      sockets.release(server)
      return closeAfterRequests(server)
    },
  }
}

async function answer(request: IncomingMessage, response: ServerResponse, source: AdminSource): Promise<void> {
  const head = (status: number, type: string) =>
    response.writeHead(status, {
      'content-type': type,
      'cache-control': 'no-store',
      'x-content-type-options': 'nosniff',
      connection: 'close',
    })
  const send = (status: number, type: string, body: string) => void head(status, type).end(body)
  if (!hostAllowed(request.headers.host)) return send(403, 'text/plain', 'host name not allowed: use the IP address\n')
  const reported = source.report && (await takeReport(request, source.report))
  if (reported) return send(reported.status, 'text/plain', reported.body)
  if (request.method !== 'GET' && request.method !== 'HEAD') return send(405, 'text/plain', 'only GET\n')
  const [path, query] = (request.url ?? '').split('?', 2)
  const id = new URLSearchParams(query).get('for') ?? undefined
  if (path === '/ready') {
    const missing = await source.notReady(id)
    return missing.length === 0 ? send(200, 'text/plain', 'LIVE\n') : send(503, 'text/plain', `NOT READY: ${missing.join('; ')}\n`)
  }
  if (path === '/metrics' || path === '/stats/prometheus') {
    if (source.metricsText && id === undefined) return pipeline(source.metricsText(), head(200, metricsType))
    return send(200, metricsType, await addUp(await source.metrics(id)))
  }
  if (path === '/plan') return send(200, 'application/json', `${JSON.stringify(await source.plan(id), undefined, 2)}\n`)
  if (path === '/certs') return send(200, 'application/json', `${JSON.stringify(await source.certs(id), undefined, 2)}\n`)
  send(404, 'text/plain', '/ready /metrics /stats/prometheus /plan /certs\n')
}

/** True if the Host header is an IP address or `localhost`. */
function hostAllowed(host: string | undefined): boolean {
  if (host === undefined) return false
  const name = host.replace(/:\d{1,5}$/, '').replace(/^\[(.*)\]$/, '$1')
  return name.toLowerCase() === 'localhost' || isIP(name) !== 0
}
