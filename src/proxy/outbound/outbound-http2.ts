/**
 * Handles requests for an upstream with protocol http2 or grpc: routes them and sends them on (outbound-request.ts). Clients may speak
 * HTTP/1.1.
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { logInternalError } from '../../lib/internal-error.ts'
import { serveHttp1, type ConnectFailure, type HttpConnection, type UpstreamStream } from '../http1/connection.ts'
import type { RequestHead } from '../http1/head.ts'
import { noWebSockets, type Opened, type Refused } from '../http1/request-handler.ts'
import { defaultHttp1Limits } from '../http1/limits.ts'
import type { Carrier } from '../http2/carrier.ts'
import { Channel } from '../upstream/http2-channel.ts'
import { serveHttp2 } from '../http2/connection.ts'
import type { HandledRequest, Http2RequestHandler } from '../http2/request-handler.ts'
import type { RequestFields } from '../http2/fields.ts'
import { asHttp1 } from '../http2/http1-stream.ts'
import type { Http2Limits } from '../http2/limits.ts'
import { isthmusHttp2 } from '../http2/alpn.ts'
import { OutboundHttp1 } from './outbound-http1.ts'
import { OutboundRequest, type Acquire, type Client, type OutboundOptions, type RouteGuard } from './outbound-request.ts'
import type { RecordedConnection } from '../telemetry/request-record.ts'

export interface OutboundHttp2Options extends OutboundOptions {
  limits: Http2Limits
}

const connect: Acquire<Channel> = (upstream, attempts, fresh) => upstream.connectHttp2(fresh, attempts)

/** Acquires an HTTP/2 stream for an HTTP/1.1 request, and wraps it so that it translates between the two. */
export const connectTranslated: Acquire<UpstreamStream> = (upstream, attempts, fresh) => {
  const got = connect(upstream, attempts, fresh)
  return got instanceof Promise ? got.then(translated) : translated(got)
}

export class OutboundHttp2 {
  readonly #options: OutboundHttp2Options

  constructor(options: OutboundHttp2Options) {
    this.#options = options
  }

  /** Serves one connection. `xfcc` is the X-Forwarded-Client-Cert element of an authenticated client; absent for the app. */
  serve(socket: Socket, connection: RecordedConnection, xfcc?: string, guard?: RouteGuard): HttpConnection {
    const isIsthmus = (socket as TLSSocket).alpnProtocol === isthmusHttp2
    return this.serveClient(socket, { address: socket.remoteAddress ?? '', xfcc, isIsthmus, connection, guard })
  }

  serveClient(socket: Socket, client: Client): HttpConnection {
    const { logger, name, limits } = this.#options
    const { xfcc, isIsthmus, connection } = client
    const handler: Http2RequestHandler = {
      reportUnreached: isIsthmus,
      open: (fields, startedMs) => new RoutedRequest(fields, startedMs, this.#options, client),
      malformed: (status, reason) => connection.malformed(status, reason),
      serveHttp1: raw => serveHttp1(raw, this.http1(client), defaultHttp1Limits),
      internalError: error => logInternalError(logger, error, 'forwarding a request', { upstream: name }),
    }
    return serveHttp2(socket, handler, xfcc === undefined ? this.#appLimits() : limits)
  }

  /**
   * Returns the limits for a connection from the app, with more concurrent streams. A gRPC client has one connection, and queues the calls
   * beyond its stream limit. Other proxies open more connections instead.
   */
  #appLimits(): Http2Limits {
    const { limits, router } = this.#options
    return { ...limits, maxConcurrentStreams: Math.min(limits.appStreams, Math.max(limits.maxConcurrentStreams, router().maxRequests)) }
  }

  /** Handles a client that speaks HTTP/1.1. Its requests are translated to HTTP/2. */
  http1(client: Client): OutboundHttp1 {
    return new TranslatedHttp1(this.#options, client, connectTranslated)
  }
}

/**
 * Refuses WebSocket requests. The translation to HTTP/2 drops an upgrade, so the app would get a plain GET, and its response would hide the
 * cause.
 */
class TranslatedHttp1 extends OutboundHttp1 {
  override open(head: RequestHead, startedMs: number): Opened | Refused {
    const opened = super.open(head, startedMs)
    return opened.ok && head.upgrade !== '' && head.upgrade.toLowerCase() === 'websocket' ? noWebSockets : opened
  }
}

function translated(got: Channel | ConnectFailure): UpstreamStream | ConnectFailure {
  return got instanceof Channel ? asHttp1(got) : got
}

export class RoutedRequest extends OutboundRequest<Carrier> implements HandledRequest {
  readonly refused: HandledRequest['refused']

  constructor(fields: RequestFields, startedMs: number, options: OutboundOptions, client: Client, acquire: Acquire<Carrier> = connect) {
    super(options, acquire, client)
    this.refused = this.open(fields, startedMs)
  }
}
