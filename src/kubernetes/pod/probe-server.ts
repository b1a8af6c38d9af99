/**
 * The probe port, which a pod's proxy serves without mTLS. It offers the proxy's readiness, liveness and metrics, and forwards the app's
 * declared probes and hooks. Forwarding requires the pod's probe key, and never returns the app's response body.
 */
import { hash } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type IncomingMessage, type Server } from 'node:http'
import { setTimeout as delay } from 'node:timers/promises'
import { isRefusal } from '../../checks/poll.ts'
import { checkGrpc } from '../../checks/http2.ts'
import { checkTcp } from '../../checks/tcp.ts'
import { hostPort, type HostPort } from '../../lib/net/address.ts'
import { messageOf } from '../../lib/errors.ts'
import { metricsType } from '../../lib/metrics.ts'
import { probeKeyHeader, sleepHeader } from '../conventions.ts'
import { probeHttp } from './http-probe.ts'
import type { AppProbe, PodConfig } from './pod-config.ts'

export interface ProbeSource extends Pick<PodConfig, 'probes' | 'probeKey' | 'mode'> {
  /** Resolves with the reason why the proxy is not ready, or with an empty string if it is ready. */
  notReady(): Promise<string>
  metrics(): Promise<string>
  /** Resolves when the callers of a terminating pod have left. */
  drained(): Promise<void>
}

type Reply = [status: number, body: string, type?: string]

const failed = (error: unknown): Reply => [503, messageOf(error)]

/** This timeout can be long, because the kubelet enforces the probe's own timeout by closing the connection. */
const timeoutMs = 600_000

export async function startProbeServer({ host, port }: HostPort, source: ProbeSource): Promise<Server> {
  const server = createServer({ requestTimeout: 10_000, headersTimeout: 5000 }, (request, response) => {
    const closed = new AbortController()
    response.once('close', () => closed.abort())
    void reply(request, source, closed.signal)
      .catch(failed)
      .then(([status, body, type = 'text/plain']) => response.writeHead(status, { 'content-type': type }).end(body))
  })
  await once(server.listen(port, host), 'listening')
  return server
}

async function reply(request: IncomingMessage, source: ProbeSource, signal: AbortSignal): Promise<Reply> {
  const { url, headers } = request
  if (url === '/live') return [200, '']
  if (url === '/metrics') return [200, await source.metrics(), metricsType]
  if (url === '/ready') return source.notReady().then(problem => [problem ? 503 : 200, problem])
  if (!source.probeKey || hash('sha256', String(headers[probeKeyHeader])) !== hash('sha256', source.probeKey))
    return [403, 'only /ready, /live and /metrics are public']
  if (url === '/drained') {
    await Promise.all([source.drained(), delay(Number(headers[sleepHeader] ?? 0) * 1000, undefined, { signal })])
    return [200, '']
  }
  const probe = source.probes.find((_, i) => url === `/probes/${i}`)
  if (!probe) return [404, 'the pod declares no such probe']
  if (probe.isPreStop) await source.drained()
  // Without transparent proxying, the sidecar binds the app's ports on the pod's address, so the app is only on loopback.
  const hosts = source.mode === 'transparent' ? [request.socket.localAddress!, '127.0.0.1'] : ['127.0.0.1']
  const first = await runProbe(probe, hosts[0]!, request, signal)
  // Try loopback only after a refused connection, because a hook must not run twice.
  return (hosts[1] && first.isRefused ? await runProbe(probe, hosts[1], request, signal) : first).reply
}

async function runProbe(
  probe: AppProbe,
  host: string,
  request: IncomingMessage,
  signal: AbortSignal,
): Promise<{ reply: Reply; isRefused: boolean }> {
  if (probe.protocol.startsWith('http'))
    return probeHttp(probe, host, request, signal).then(
      status => ({ reply: [status < 400 ? 200 : status, ''], isRefused: false }),
      (error: unknown) => ({ reply: failed(error), isRefused: isRefusal(error) }),
    )
  const address = hostPort(host, probe.port)
  const {
    status,
    output,
    isRefused = false,
  } = await (probe.protocol === 'tcp'
    ? checkTcp({ tcp: address, timeoutMs }, signal)
    : checkGrpc({ grpc: `${address}/${probe.path}`, timeoutMs }, signal))
  return { reply: [status === 'passing' ? 200 : 503, output], isRefused }
}
