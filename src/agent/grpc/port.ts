/** What the two gRPC ports of an agent share: a server of grpc-js that is handed its connections, with limits for clients that are not known yet. */
import { once } from 'node:events'
import type { AddressInfo, Server as TcpServer, Socket } from 'node:net'
import { Server, ServerCredentials } from '@grpc/grpc-js'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { OpenSockets } from '../../lib/open-sockets.ts'
import { messageLimits } from '../../wire/peer-stream.ts'
import type { Peerings } from '../peering/peerings.ts'

export type PeerHandlers = Pick<Peerings, 'handlers' | 'release'>

/** A dialer or an Envoy needs one connection with one stream. The product of both limits bounds what unknown clients can make the server buffer. */
const maxConnections = 512
const maxStreams = 4
/** Connections without a call are closed after this time. Dialers open one for each call. */
const maxIdleMs = 10_000
/** Time to send the final status of streams when the server closes. */
const lastWordsMs = 30

export class GrpcPort {
  readonly server = new Server({
    'grpc.max_receive_message_length': messageLimits.received,
    // Sessions check the size before they send.
    'grpc.max_send_message_length': messageLimits.sent,
    'grpc.max_concurrent_streams': maxStreams,
    'grpc.keepalive_time_ms': 30_000,
    'grpc.keepalive_timeout_ms': 20_000,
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

  serve(socket: Socket): void {
    this.#injector.injectConnection(socket)
  }

  /** The listener and its connections are closed with this port. */
  follow<Listener extends TcpServer>(listener: Listener): Listener {
    listener.maxConnections = maxConnections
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

/** Returns the port. `key` is its name in `ports`. */
export async function listen(server: TcpServer, host: string, port: number, key: string): Promise<number> {
  server.listen(port, host)
  await once(server, 'listening').catch((error: unknown) => {
    throw new MeshError(
      'unavailable',
      `cannot listen for gRPC on ${host}:${port}: ${messageOf(error)}; stop the process that uses it, or set ports.${key}`,
      { cause: error },
    )
  })
  return (server.address() as AddressInfo).port
}
