/**
 * Serves a connection from the app to an upstream with protocol tcp, as a byte tunnel to the first target that can be reached. A refusal at
 * a limit never moves a connection to another target, because the first one still serves its other connections.
 */
import type { EventEmitter } from 'node:events'
import type { Socket } from 'node:net'
import { toNodeSocket, type ClientSocket } from '../sockets/client-socket.ts'
import type { Affinity, Hashable } from '../../mesh/balance/request-hash.ts'
import type { RouteFacts } from '../../mesh/match/http-facts.ts'
import { resetOnCrash } from '../../lib/node-internals/abortive-close.ts'
import { resetSocket } from '../../lib/node-internals/socket-reset.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import type { ConnectFailure, Refused } from '../http1/request-handler.ts'
import { localReply } from '../http1/writer.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { MuxStream } from '../mux/stream.ts'
import { openTunnel, type Screen } from '../sockets/tunnel.ts'
import type { Upstream } from '../upstream/upstream.ts'
import { refusalOf, noUpstream } from './outbound-request.ts'
import type { Router } from './router.ts'
import type { Cause, RequestRecord } from '../telemetry/request-record.ts'
import { overflow } from '../upstream/upstream-limits.ts'
import { retireLimits } from '../io/retire.ts'

/** How long to wait for the app's first bytes before resetting a connection that cannot be served. */
const firstBytesMs = 500
const requestLine = /^[A-Z]{3,20} \S+ HTTP\/1\.[01]\r\n/
const atLimit: Cause = { reason: 'overflow', detail: '' }
const upstreamReset: Cause = { reason: 'upstream-reset', detail: '' }

/** Placeholder request for routing a TCP connection, which has none. Only the client's address can be hashed. */
const noRequest: RouteFacts & Hashable = { method: '', path: '', target: '', headers: [], get: () => undefined }

/** `unreachable` is called if no target can be reached; the connection is then reset. */
export function serveOutboundTcp(
  socket: ClientSocket,
  router: Router,
  record: RequestRecord,
  unreachable: (record: RequestRecord) => void,
  unanswered: () => void,
  screen?: Screen,
): ServedConnection {
  socket.pause()
  resetOnCrash(socket)
  void dialFirstTarget(socket, router, record).then(found => {
    if (found === undefined) {
      record.cause ??= { reason: 'unreachable-target', detail: '' }
      unreachable(record)
      const refused = refusalOf(record.upstream?.problem)
      return resetWhenHeard(toNodeSocket(socket), refused?.reason === 'peer-unavailable' ? refused : undefined)
    }
    const { upstream, dialled } = found
    const { stream } = dialled
    // Record the endpoint only at the close, because a stream may move to another endpoint.
    socket.prependOnceListener('close', () => (record.endpoint = dialled.endpoint))
    if (socket.destroyed) return void stream.destroy()
    // A denial closes only its stream, so a session that is silent or closed must be reported as a network failure.
    const isLost = () => stream instanceof MuxStream && (stream.session.link.isSilent || stream.session.isClosed)
    countIfUnanswered(socket, stream, () => isLost() || unanswered())
    const { served } = upstream
    if (served) stream.once('data', () => (served.answered += 1))
    stream.once('close', () => {
      if (!stream.readableEnded && socket.readable && (socket.bytesWritten > 0 || isLost())) record.cause ??= upstreamReset
    })
    const tunnel = openTunnel(socket, stream, { idleMs: Infinity, lingers: true, screen })
    upstream.watchTunnel(dialled, verdict => {
      if (verdict === 'close') tunnel.destroy()
      // Do not close the tunnel early when it is quiet: one that waits for the result of a query looks idle.
      else if (verdict === 'drain') tunnel.drain(Infinity, retireLimits.requestsMs)
    })
  })
  return { isUnframed: true, drain: () => {}, reauthorize: () => {} }
}

/** Connects to an upstream with protocol tcp, for the requests that `client` sends to the HTTP proxy port. */
export async function dialForRequests(
  client: ClientSocket,
  router: Router,
  record: RequestRecord,
  unreachable: (record: RequestRecord) => void,
): Promise<ByteStream | ConnectFailure> {
  const found = await dialFirstTarget(client, router, record)
  if (found === undefined) {
    record.cause ??= { reason: 'unreachable-target', detail: '' }
    unreachable(record)
    if (record.cause === atLimit) return overflow
    const refused = refusalOf(record.upstream?.problem)
    return refused ? { ...noUpstream, status: refused.status, body: refused.body } : noUpstream
  }
  const { upstream, dialled } = found
  const { stream } = dialled
  record.endpoint = dialled.endpoint
  upstream.watchTunnel(dialled, verdict => {
    if (verdict === 'close') stream.destroy()
    else if (verdict === 'drain') setTimeout(() => stream.destroy(), retireLimits.requestsMs).unref()
  })
  return stream
}

/** Returns the error response for a CONNECT request if calls to the router's target are refused, and otherwise undefined. */
export function refusedTunnel(router: Router): Refused | undefined {
  const routed = router.route(noRequest)
  return routed && refusalOf(router.target(routed.resolver)?.plan.problem)
}

/** Whether the router's target has a reachable endpoint. Returns true if the target depends on the request. */
export function reachesTarget(router: Router): boolean {
  const routed = router.route(noRequest)
  return routed === undefined || router.target(routed.resolver)?.reaches === true
}

/** Returns why the peer refuses connections, if the peer has announced that its share has ended. */
export function shareEndOf(router: Router): string | undefined {
  const routed = router.route(noRequest)
  return routed && router.target(routed.resolver)?.plan.resource.shareEnd
}

/**
 * Resets the connection once the app has sent something, or after `firstBytesMs`. The first `fetch` of a Node 20 process never settles if
 * its connection is reset before it has sent the request.
 * If the app sends an HTTP/1 request, it first gets the response `forHttp`. A peer's service that never had an instance may have an unknown
 * protocol, and is then served as tcp.
 */
export function resetWhenHeard(socket: Socket, forHttp?: Refused): void {
  const timer = setTimeout(() => resetSocket(socket), firstBytesMs).unref()
  socket.once('close', () => clearTimeout(timer))
  socket.once('data', (bytes: Buffer) => {
    const first = bytes.toString('latin1')
    if (!forHttp || !requestLine.test(first)) return resetSocket(socket)
    socket.end(localReply(forHttp.status, forHttp.body, 'connection: close\r\n', first.startsWith('HEAD ')), 'latin1')
    // Give the app time to read the response before the reset. The rest of its request is discarded.
    timer.refresh()
  })
  socket.resume()
}

/**
 * Calls `unanswered` if the server closes first without sending a byte, which is how a denial looks. A server that only receives is not
 * counted, because it waits for the end of the app's stream.
 */
function countIfUnanswered(app: ClientSocket, server: EventEmitter, unanswered: () => void): void {
  const stop = () => void server.off('data', stop).off('end', ended).off('error', ended).off('close', ended)
  const ended = () => {
    stop()
    if (!app.destroyed && !app.readableEnded) unanswered()
  }
  server.on('data', stop).on('end', ended).on('error', ended).on('close', ended)
}

interface Connected {
  dialled: Extract<Awaited<ReturnType<Upstream['connectTcp']>>, { ok: true }>
  upstream: Upstream
}

async function dialFirstTarget(socket: ClientSocket, router: Router, record: RequestRecord): Promise<Connected | undefined> {
  const routed = router.route(noRequest)
  const tried = new Set<Upstream>()
  const affinity: Affinity = { hash: undefined, setCookie: '' }
  for (;;) {
    const upstream = routed && router.tcpTarget(routed.resolver, tried)
    if (upstream === undefined) return undefined
    tried.add(upstream)
    upstream.plan.hash?.of(noRequest, socket.remoteAddress ?? '', affinity)
    const dialled = await upstream.connectTcp(affinity.hash)
    record.upstream = upstream.plan
    record.cause = undefined
    if (upstream.served) upstream.served[dialled.ok ? 'connections' : 'failedConnections'].count += 1
    if (dialled.ok) return { dialled, upstream }
    record.cause = dialled.failure === overflow ? atLimit : upstream.unreachedCause
    if (dialled.failure === overflow) return undefined
  }
}
