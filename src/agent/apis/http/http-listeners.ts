/** The sockets of the HTTP API: listens on TCP, TLS and unix addresses, limits the connections of each client, and records where each connection came from. */
import { createServer, type RequestListener, type Server, type ServerResponse } from 'node:http'
import type { AddressInfo, Server as NetServer, Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { TLSSocket } from 'node:tls'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { type Origin, originOf } from '../../../lib/net/origin.ts'
import { enforceTimeLimits } from '../../../lib/net/request-time-limits.ts'
import { clearSocketFile, fitsSocketPath, maxSocketPathBytes } from '../../../lib/net/socket-file.ts'
import { listenError } from '../../lib/listen-error.ts'
import { OpenSockets } from '../../lib/open-sockets.ts'
import { ConnectionCounter } from './guard.ts'
import { createHttpsServer, refuse, type ListenerSecurity } from './https-server.ts'
import { type ChangeableLimits, httpLimits, proxyConnections } from './limits.ts'
import { continuesUpload } from './slow-uploads.ts'
import { listenWithAccess, type SocketAccess } from './socket-access.ts'
import type { LocalParts } from './parts.ts'

export type HttpAddress = { host: string; port: number } | { socketPath: string; access?: SocketAccess | undefined }

export interface HttpsListener {
  listen: HttpAddress[]
  security: ListenerSecurity
  handshakeTimeoutMs: number
}

const tooManyConnections = 'Your IP is issuing too many concurrent connections, please rate limit your calls\n'

export class HttpListeners {
  readonly #agent: LocalParts
  readonly #limits: ChangeableLimits
  readonly #logger: Logger
  readonly #serve: RequestListener
  readonly #servers: Server[] = []
  readonly #secureSockets = new OpenSockets()
  readonly #counter: ConnectionCounter
  readonly #origins = new WeakMap<Duplex, Origin>()
  /** An HTTP server without a listener, which parses the connections passed to `accept`. */
  readonly #accepting: Server
  #isClosing = false

  constructor(options: { agent: LocalParts; limits: ChangeableLimits; logger: Logger }, serve: RequestListener) {
    this.#agent = options.agent
    this.#limits = options.limits
    this.#logger = options.logger
    this.#serve = (request, response) => {
      // The idle connections of many proxies at one address must not use up its limit.
      const origin = request.url?.startsWith('/v1/internal/isthmus/confirm/') && this.originOf(request.socket)
      if (origin && this.#counter.isCrowded(origin)) response.shouldKeepAlive = false
      serve(request, response)
    }
    this.#counter = new ConnectionCounter(this.#limits.connectionsPerClient, () => proxyConnections(this.#agent.localAgent))
    this.#accepting = createServer(this.#httpOptions(), serve)
    this.#accepting.maxHeadersCount = 0
    enforceTimeLimits(
      this.#accepting.on(
        'clientError',
        (error, connection) => continuesUpload(error, connection, this.#limits.requestTimeoutMs) || connection.destroy(),
      ),
    )
  }

  /** Returns undefined for a connection that was refused. */
  originOf(connection: Duplex): Origin | undefined {
    return this.#origins.get(connection)
  }

  /** Returns the port; 0 for a unix socket. */
  async listen(address: HttpAddress, secure?: HttpsListener): Promise<number> {
    const http = this.#httpOptions()
    const handshakes = new ConnectionCounter(this.#limits.connectionsPerClient * 2, () => proxyConnections(this.#agent.localAgent))
    const admit = (server: NetServer, socket: Socket) => {
      const origin = originOf(server, socket)
      return origin !== undefined && handshakes.admit(socket, origin)
    }
    const server = secure ? createHttpsServer({ http, ...secure, admit }, this.#serve) : createServer(http, this.#serve)
    if (secure) this.#secureSockets.follow(server)
    // By default Node drops the headers beyond a maximum count, and a dropped header could be Origin. So read all headers; requests with
    // too many are refused later.
    server.maxHeadersCount = 0
    server.prependListener(secure ? 'secureConnection' : 'connection', (socket: Socket) => this.#admit(server, socket))
    server.on('clientError', (error: NodeJS.ErrnoException, socket) => {
      if (!continuesUpload(error, socket, this.#limits.requestTimeoutMs)) refuseMalformed(error, socket as Socket)
    })
    if ('socketPath' in address) await prepareSocketPath(address.socketPath)
    const where = 'socketPath' in address ? `unix://${address.socketPath}` : `${address.host}:${address.port}`
    const listen = () =>
      new Promise<void>((resolve, reject) => {
        server.once('error', error => reject(listenError(secure ? 'HTTPS' : 'HTTP', where, error)))
        server.listen('socketPath' in address ? { path: address.socketPath } : { host: address.host, port: address.port }, resolve)
      })
    if ('socketPath' in address && address.access) await listenWithAccess(address.socketPath, address.access, listen, this.#logger)
    else await listen()
    this.#servers.push(server)
    return 'port' in address ? (server.address() as AddressInfo).port : 0
  }

  #httpOptions() {
    return {
      maxHeaderSize: httpLimits.headerBytes,
      headersTimeout: this.#limits.headersTimeoutMs,
      requestTimeout: this.#limits.requestTimeoutMs,
      keepAliveTimeout: httpLimits.keepAliveTimeoutMs,
      connectionsCheckingInterval: Math.min(2000, this.#limits.headersTimeoutMs),
    }
  }

  accept(connection: Duplex, origin: Origin): void {
    connection.on('error', () => connection.destroy())
    if (this.#isClosing) return void connection.destroy()
    this.#origins.set(connection, origin)
    this.#accepting.emit('connection', connection)
  }

  /** Stops listening at once, and closes the open connections when `drain` has resolved. */
  async close(drain: () => Promise<void>): Promise<void> {
    this.#isClosing = true
    const closed = this.#servers.map(server => new Promise<void>(resolve => server.close(() => resolve())))
    await drain()
    for (const server of [...this.#servers, this.#accepting]) server.closeAllConnections()
    this.#secureSockets.destroy()
    this.#accepting.close()
    await Promise.all(closed)
  }

  #admit(server: NetServer, socket: Socket): void {
    const origin = originOf(server, socket)
    if (!origin) return void socket.destroy()
    if (this.#counter.admit(socket, origin)) return void this.#origins.set(socket, origin)
    if (socket instanceof TLSSocket) return refuse(socket, { status: 429, body: tooManyConnections })
    socket.on('error', () => socket.destroy())
    socket.end(
      `HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain\r\nContent-Length: ${tooManyConnections.length}\r\nConnection: close\r\n\r\n${tooManyConnections}`,
      () => socket.destroy(),
    )
  }
}

/** Responds to requests that node's parser rejects, then closes the connection. */
function refuseMalformed(error: NodeJS.ErrnoException, socket: Socket): void {
  // The response was already sent if the client times out while sending the rest of a refused request.
  const isAnswered = (socket as { _httpMessage?: ServerResponse })._httpMessage?.headersSent === true
  if (!socket.writable || error.code === 'ECONNRESET' || isAnswered) return void socket.destroy()
  const status =
    error.code === 'HPE_HEADER_OVERFLOW'
      ? '431 Request Header Fields Too Large'
      : error.code === 'ERR_HTTP_REQUEST_TIMEOUT'
        ? '408 Request Timeout'
        : '400 Bad Request'
  socket.end(`HTTP/1.1 ${status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n`, () => socket.destroy())
}

async function prepareSocketPath(path: string): Promise<void> {
  if (!fitsSocketPath(path)) {
    throw new MeshError(
      'invalid',
      `cannot listen for HTTP on unix://${path}: the path has more than ${maxSocketPathBytes} bytes; shorten addresses.http`,
    )
  }
  if (await clearSocketFile(path)) return
  throw new MeshError(
    'unavailable',
    `cannot listen for HTTP on unix://${path}: another process answers there; stop it, or set addresses.http`,
  )
}
