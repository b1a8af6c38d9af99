/** The common base of an agent's gRPC ports: a grpc-js server with injected connections, and limits for unauthenticated clients. */
import { once } from 'node:events'
import type { AddressInfo, Server as TcpServer, Socket } from 'node:net'
import {
  createServer as createTlsServer,
  type SecureContextOptions,
  type Server as TlsServer,
  type TlsOptions,
  type TLSSocket,
} from 'node:tls'
import { Server, ServerCredentials, status } from '@grpc/grpc-js'
import { OpenSockets } from '../../lib/open-sockets.ts'
import { isPeeringServerName } from '../../../mesh/names/sni.ts'
import { discoveryService, type DiscoveryCall } from '../../../wire/envoy/service.ts'
import { messageLimits } from '../../../wire/peering/peer-stream.ts'
import { listenError, type ListenerName } from '../../lib/listen-error.ts'
import type { Peerings } from '../../mesh/peering/peerings.ts'
import { readAhead } from '../../lib/read-ahead.ts'
import { receiveWindow } from '../../lib/session-monitor.ts'
import { monitorAccepted } from '../../mesh/peering/grpc-sessions.ts'

export type PeerHandlers = Pick<Peerings, 'handlers' | 'release'> & Partial<Pick<Peerings, 'acceptedStreams'>>
export type ServeEnvoy = (call: DiscoveryCall, isDelta: boolean) => void

/** The certificate that a TLS port presents to Envoys. */
export interface EnvoyCertificates {
  context(): SecureContextOptions
  onChange(listener: () => void): void
}

/**
 * A dialing peer or an Envoy needs one connection with one stream. The product of both limits bounds what unknown clients can make the
 * server buffer.
 */
const maxConnections = 512
const maxStreams = 4
/** Connections without a call are closed after this time. Dialing peers open a connection for each call. */
const maxIdleMs = 10_000
/** A connection is closed when its handshake takes longer, or when it does not speak HTTP/2. */
const handshakeTimeout = 10_000
/** Time to send the final status of streams when the server closes. */
const lastWordsMs = 30
/** The read-ahead limit: a full receive window with its frame headers. */
const readAheadBytes = receiveWindow.maxBytes + 1024 * 1024

export class GrpcPort {
  readonly server = new Server({
    'grpc.max_receive_message_length': messageLimits.received,
    // Peering sessions check the size before they send.
    'grpc.max_send_message_length': messageLimits.sent,
    'grpc.max_concurrent_streams': maxStreams,
    'grpc.max_connection_idle_ms': maxIdleMs,
    'grpc.enable_channelz': 0,
  })
  /** TLS is already terminated, so all sockets are plaintext to grpc-js. */
  readonly #injector = this.server.createConnectionInjector(ServerCredentials.createInsecure())
  readonly #sockets = new OpenSockets()
  readonly #listeners: TcpServer[] = []
  readonly #peerings: PeerHandlers | undefined

  constructor(peerings: PeerHandlers | undefined) {
    this.#peerings = peerings
  }

  serve(socket: Socket & { servername?: string | false | null }): void {
    // Read ahead only for peers, because only they send much data in both directions at once.
    const connection = isPeeringServerName(socket.servername || '') ? readAhead(socket, readAheadBytes) : socket
    monitorAccepted(this.server, socket, () => this.#injector.injectConnection(connection))
  }

  serveEnvoys(serve: ServeEnvoy): void {
    this.server.addService(discoveryService, {
      delta: (call: DiscoveryCall) => serve(call, true),
      whole: (call: DiscoveryCall) => serve(call, false),
    })
  }

  /** Creates a TLS server that passes its connections to this port after their handshake. */
  withTls(options: TlsOptions): TlsServer {
    // With `ALPNProtocols`, each socket would hold a copy of the list, and with it 8 kB of Node's buffer pool.
    const ALPNCallback: TlsOptions['ALPNCallback'] = ({ protocols }) => protocols.find(each => each === 'h2')
    // Without `ca`, Node parses all public root certificates, which this server never uses.
    return createTlsServer({ ca: [], ...options, ALPNCallback, handshakeTimeout }).on('secureConnection', (socket: TLSSocket) => {
      // node:http2 accepts a TLS socket only if h2 was negotiated. Clients without ALPN use HTTP/2 by prior knowledge.
      socket.alpnProtocol = 'h2'
      this.serve(socket)
    })
  }

  /** Applies the connection limit to a listener, and closes the listener and its connections together with this port. */
  follow<Listener extends TcpServer>(listener: Listener): Listener {
    // Node reads the limit for each connection. Authenticated peers do not count against it.
    Object.defineProperty(listener, 'maxConnections', { get: () => maxConnections + (this.#peerings?.acceptedStreams ?? 0) })
    this.#sockets.follow(listener)
    this.#listeners.push(listener)
    // The socket can fail before another listener is attached.
    return listener.on('connection', (socket: Socket) => socket.on('error', () => undefined))
  }

  async close(): Promise<void> {
    if (this.#peerings?.release()) await new Promise(resolve => setTimeout(resolve, lastWordsMs))
    this.#injector.destroy()
    const closed = this.#listeners.map(each => new Promise(resolve => each.close(resolve)))
    this.server.forceShutdown()
    this.#sockets.destroy()
    await Promise.all(closed)
  }
}

export function endCall(call: DiscoveryCall, code: keyof typeof status, details: string): void {
  call.emit('error', { code: status[code], details })
}

/** Starts listening, and returns the bound port. */
export async function listen(server: TcpServer, host: string, port: number, name: ListenerName): Promise<number> {
  server.listen(port, host)
  await once(server, 'listening').catch((error: unknown) => {
    throw listenError(name, `${host}:${port}`, error)
  })
  return (server.address() as AddressInfo).port
}
