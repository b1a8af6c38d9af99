/** Serves a client outside the mesh in the version of HTTP that it speaks, and translates each request for a service that speaks the other. */
import type { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import { logInternalError } from '../../lib/internal-error.ts'
import type { Logger } from '../../lib/log.ts'
import { isHttp2 } from '../../mesh/config/protocol.ts'
import { serveHttp1, type HttpConnection } from '../http1/connection.ts'
import { defaultHttp1Limits, type Http1Limits } from '../http1/limits.ts'
import type { ConnectFailure, Refused, UpstreamStream } from '../http1/request-handler.ts'
import type { Carrier } from '../http2/carrier.ts'
import { serveHttp2 } from '../http2/connection.ts'
import { fitsHttp1, Http1Carrier } from '../http2/http1-carrier.ts'
import { defaultHttp2Limits, type Http2Limits } from '../http2/limits.ts'
import { OutboundHttp1 } from './outbound-http1.ts'
import { connectTranslated, RoutedRequest } from './outbound-http2.ts'
import type { Acquire, AdmittedHead, Client, OutboundOptions } from './outbound-request.ts'

export interface HttpLimits {
  http1: Http1Limits
  http2: Http2Limits
}

/** Clients outside the mesh get less time than apps for the head of a request. */
export const outsideLimits: HttpLimits = {
  http1: { ...defaultHttp1Limits, headTimeoutMs: 10_000 },
  http2: { ...defaultHttp2Limits, stopDelayMs: 250 },
}

const badField: Refused = { ok: false, status: 400, body: 'invalid header name', reason: 'malformed-request' }

const forHttp1: Acquire<UpstreamStream> = (upstream, attempts, fresh) =>
  isHttp2(upstream.plan.resource.protocol) ? connectTranslated(upstream, attempts, fresh) : upstream.connect(fresh, attempts)

const forHttp2: Acquire<Carrier> = (upstream, attempts, fresh) => {
  if (isHttp2(upstream.plan.resource.protocol)) return upstream.connectHttp2(fresh, attempts)
  const got = upstream.connect(fresh, attempts)
  return got instanceof Promise ? got.then(carried) : carried(got)
}

function carried(got: UpstreamStream | ConnectFailure): Carrier | ConnectFailure {
  return 'reset' in got ? got : new Http1Carrier(got)
}

/** Refuses an HTTP/2 request with a header name that HTTP/1.1 does not allow. Every `Admission` must call this for each request. */
export function refuseUntranslatable(head: AdmittedHead): Refused | undefined {
  return head.host === undefined && !fitsHttp1(head.headers) ? badField : undefined
}

/** Serves one connection. `newCall` is called once for an HTTP/1.1 connection, and for each request of an HTTP/2 connection. */
export function serveAnyHttp(
  socket: Socket,
  newCall: () => OutboundOptions,
  client: Client,
  limits: HttpLimits,
  logger: Logger,
): HttpConnection {
  const http1 = (raw: Socket) => serveHttp1(raw, new OutboundHttp1(newCall(), client, forHttp1), limits.http1)
  const isTls = socket instanceof TLSSocket
  if (isTls && socket.alpnProtocol !== 'h2') return http1(socket)
  return serveHttp2(
    socket,
    {
      open: (fields, startedMs) => new RoutedRequest(fields, startedMs, newCall(), client, forHttp2),
      malformed: (status, reason) => client.connection.malformed(status, reason),
      serveHttp1: http1,
      expectsHttp1: !isTls,
      internalError: error => logInternalError(logger, error, 'forwarding a request'),
    },
    limits.http2,
  )
}
