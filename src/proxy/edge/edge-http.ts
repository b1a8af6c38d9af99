/** Serves a connection of a client outside the mesh in the version of HTTP that it speaks, and translates each request for a service that speaks the other. */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { logInternalError } from '../../lib/internal-error.ts'
import { isHttp2 } from '../../mesh/config/protocol.ts'
import { serveHttp1, type HttpConnection } from '../http1/connection.ts'
import type { Http1Limits } from '../http1/limits.ts'
import type { ConnectFailure, UpstreamStream } from '../http1/request-handler.ts'
import type { Carrier } from '../http2/carrier.ts'
import { serveHttp2 } from '../http2/connection.ts'
import { Http1Carrier } from '../http2/http1-carrier.ts'
import type { Http2Limits } from '../http2/limits.ts'
import { OutboundHttp1 } from '../outbound/outbound-http1.ts'
import { connectTranslated, RoutedRequest } from '../outbound/outbound-http2.ts'
import type { Acquire, Client } from '../outbound/outbound-request.ts'
import type { RecordedConnection } from '../telemetry/request-record.ts'
import type { EdgeClient } from '../../mesh/edge/admission.ts'
import { EdgeCall, type EdgePort } from './edge-call.ts'

export interface EdgeLimits {
  http1: Http1Limits
  http2: Http2Limits
}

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

export function serveEdgeHttp(
  socket: Socket,
  port: EdgePort,
  from: EdgeClient,
  connection: RecordedConnection,
  limits: EdgeLimits,
): HttpConnection {
  const client: Client = { address: from.address, xfcc: undefined, isIsthmus: false, connection }
  const http1 = (raw: Socket) => serveHttp1(raw, new OutboundHttp1(new EdgeCall(port, from), client, forHttp1), limits.http1)
  if (from.scheme === 'https' && (socket as TLSSocket).alpnProtocol !== 'h2') return http1(socket)
  return serveHttp2(
    socket,
    {
      open: (fields, startedMs) => new RoutedRequest(fields, startedMs, new EdgeCall(port, from), client, forHttp2),
      malformed: (status, reason) => connection.malformed(status, reason),
      serveHttp1: http1,
      expectsHttp1: from.scheme === 'http',
      internalError: error => logInternalError(port.logger, error, 'forwarding a request'),
    },
    limits.http2,
  )
}
