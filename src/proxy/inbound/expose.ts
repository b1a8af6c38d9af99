/**
 * Serves exposed paths: one listener without TLS or authentication for each, for health checkers outside the mesh. It forwards only
 * requests for exactly this path, compared as it was sent and without its query.
 */
import { Agent, createServer, Server, ServerResponse, type ClientRequest, type IncomingMessage } from 'node:http'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { callbackify } from 'node:util'
import { dialUnshared } from '../../lib/dial/connect.ts'
import type { Logger } from '../../lib/log.ts'
import { keepNewConnections } from '../../lib/net/http-closing.ts'
import { enforceTimeLimits } from '../../lib/net/request-time-limits.ts'
import { hasBody } from '../../lib/net/whole-request.ts'
import type { Self } from '../../mesh/snapshot/snapshot.ts'
import { forExposedPath } from './exposed-headers.ts'
import { httpProxy } from './http-proxy.ts'
import { localReply } from '../http1/writer.ts'
import { Listener } from '../sockets/listener.ts'
import { ListeningSockets } from '../sockets/listening-sockets.ts'
import { ConnectionRegistry } from '../io/connection-set.ts'
import { inTurn, type CpuBudget } from '../io/cpu-budget.ts'
import { retire } from '../io/retire.ts'
import { plainAddress } from '../../lib/net/origin.ts'
import { AppAddress } from './app-address.ts'
import { withHttp2 } from './expose-http2.ts'

const defaultLimits = {
  maxConnections: 256,
  requestMs: 15_000,
  headersMs: 5000,
  /** How often Node checks for requests that have exceeded these timeouts. */
  checkMs: 1000,
}
type Limits = typeof defaultLimits

interface Exposed {
  at: { address: string; port: number }
  path: string
  app: { address: string; port: number; sourceAddress: string | undefined }
  isHttp2: boolean
  /** Client addresses that may use this path; undefined allows all. */
  sources: readonly string[] | undefined
}

interface Entry {
  listener: Listener
  server: Server
  /** Closes the listener and drains its connections. */
  close(): void
}

export class Expose {
  readonly #logger: Logger
  readonly #sockets: ListeningSockets
  readonly #limits: Limits
  readonly #cpuBudget: CpuBudget | undefined
  readonly #registry: ConnectionRegistry
  readonly #appAddress: AppAddress
  readonly #entries = new Map<string, Entry>()
  /** Open connections with their path, also those of closed listeners. */
  readonly #connections = new Map<Socket, string>()

  constructor(
    logger: Logger,
    sockets = new ListeningSockets(),
    limits: Partial<Limits> = {},
    cpuBudget?: CpuBudget,
    registry = new ConnectionRegistry(),
    appAddress = new AppAddress(),
  ) {
    this.#appAddress = appAddress
    this.#registry = registry
    this.#cpuBudget = cpuBudget
    this.#logger = logger
    this.#sockets = sockets
    this.#limits = { ...defaultLimits, ...limits }
  }

  /** Opens and closes listeners as the plan says. */
  async update({ expose, exposedChecks, app, listen }: Self): Promise<void> {
    const wanted = new Map<string, Exposed>()
    const all = [...expose, ...(exposedChecks?.paths ?? [])]
    for (const each of all) {
      const { path, listenerPort: port, localPathPort, protocol } = each
      const local = { address: app?.address || '127.0.0.1', port: localPathPort, sourceAddress: app?.sourceAddress }
      const sources = expose.includes(each) ? undefined : exposedChecks!.sources
      const exposed = { at: { address: listen.address, port }, path, app: local, isHttp2: protocol === 'http2', sources }
      wanted.set(JSON.stringify(exposed), exposed)
    }
    for (const [key, entry] of this.#entries) {
      if (wanted.has(key)) continue
      this.#entries.delete(key)
      entry.close()
    }
    for (const [socket, path] of this.#connections)
      if (![...wanted.values()].some(each => each.path === path && isFrom(each.sources, socket))) socket.destroy()
    const tried: Promise<void>[] = []
    for (const [key, exposed] of wanted) {
      if (this.#entries.has(key)) continue
      const entry = this.#open(exposed)
      this.#entries.set(key, entry)
      tried.push(entry.listener.firstAttempt())
    }
    await Promise.all(tried)
  }

  close(): void {
    for (const entry of this.#entries.values()) entry.close()
    this.#entries.clear()
    for (const socket of this.#connections.keys()) socket.destroy()
  }

  #open({ at, path, app, isHttp2, sources }: Exposed): Entry {
    const { maxConnections, requestMs: requestTimeout, headersMs: headersTimeout, checkMs: connectionsCheckingInterval } = this.#limits
    const target = `http://${bracketed(app.address)}:${app.port}`
    const connect = async () => {
      const dialed = await this.#appAddress.dial(app, requestTimeout, dialUnshared)
      if (dialed.ok) return dialed.stream
      throw new Error(`cannot connect to ${target}: ${dialed.cause ?? dialed.reset}`)
    }
    const agent = Object.assign(new Agent(), {
      createConnection: (_options: unknown, done: (error: unknown, socket: Socket) => void) => callbackify(connect)(done),
    })
    const proxy = httpProxy().createProxyServer({ target, agent, proxyTimeout: requestTimeout, timeout: requestTimeout, xfwd: false })
    const server = keepNewConnections(createServer({ requestTimeout, headersTimeout, connectionsCheckingInterval }))
    enforceTimeLimits(server)
    // http-proxy reports a failure with either a response or a raw socket.
    proxy.on('error', (_error, _request, response) => {
      if (!('writeHead' in response)) return void response.destroy()
      if (response.headersSent) response.destroy()
      else response.writeHead(503, { 'content-type': 'text/plain' }).end('upstream connect error')
    })
    // Tells the app that the client has gone. http-proxy 1.18 waits for the event `aborted`, which Node does not emit once a request was
    // read to its end.
    proxy.on('proxyReq', (toApp, _request, response) => {
      response.once('close', () => {
        if (!response.writableFinished) toApp.destroy()
      })
    })
    // If the app's response breaks off, http-proxy would leave the client waiting for the rest.
    proxy.on('proxyRes', (answer, _request, response) => closeIfCut(answer, response))
    proxy.on('proxyReqWs', (toApp: ClientRequest, _request, socket) => {
      // The app may refuse a WebSocket. http-proxy then forwards the response headers but removes the chunk framing of the body, so the
      // headers must not announce it.
      toApp.once('response', answer => {
        delete answer.headers['transfer-encoding']
        answer.headers.connection = 'close'
        closeIfCut(answer, socket)
      })
    })
    const connections = this.#registry.group<Socket>('expose')
    const serve = (request: IncomingMessage, response: ServerResponse) => {
      if (!listener.listening || connections.isDraining) response.shouldKeepAlive = false
      if (!isPath(path, request.url)) return void response.writeHead(404, { 'content-type': 'text/plain' }).end('not found')
      request.headers = forExposedPath(request.headers)
      // Node has already answered the Expect header, and http-proxy does not emit `proxyReq` for requests that have one.
      delete request.headers.expect
      request.headers.connection = 'close'
      try {
        proxy.web(request, response)
      } catch {
        // Node throws for an invalid port, and http-proxy passes that on.
        response.writeHead(503, { 'content-type': 'text/plain' }).end('upstream connect error')
      }
    }
    const cpuBudget = this.#cpuBudget
    server.on('request', (request, response) => inTurn(cpuBudget, () => request.destroyed || serve(request, response)))
    const upgrade = (request: IncomingMessage, socket: Duplex, head: Buffer) => {
      if (request.headers.upgrade?.toLowerCase() !== 'websocket') {
        // Refuse an upgrade request with a body, because Node does not read that body.
        if (hasBody(request))
          return void socket.end(localReply(501, 'send a body without asking for an upgrade', 'connection: close\r\n', false))
        return serve(request, withoutUpgrade(request, socket as Socket))
      }
      if (!isPath(path, request.url)) return void socket.end('HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 0\r\n\r\n')
      request.headers = forExposedPath(request.headers)
      try {
        proxy.ws(request, socket, head)
      } catch {
        socket.destroy()
      }
    }
    server.on('upgrade', (request, socket, head) => {
      socket.on('error', () => socket.destroy())
      inTurn(cpuBudget, () => socket.destroyed || upgrade(request, socket, head))
    })
    server.on('clientError', (_error, socket) => socket.destroy())
    const serveHttp1 = (socket: Socket) => void server.emit('connection', socket)
    // After the grace period, Node's own method also closes the connections that never sent a request.
    const closeWhenIdle = () => Server.prototype.closeIdleConnections.call(server)
    const http1 = { reauthorize() {}, drain: () => server.closeIdleConnections(), closeWhenIdle }
    const onSession = (socket: Socket, drain: () => void) => connections.add(socket, { reauthorize() {}, drain })
    const accept = isHttp2
      ? withHttp2({ target, connect, isExposed: url => isPath(path, url), onSession, serveHttp1, cpuBudget, timeoutMs: requestTimeout })
      : serveHttp1
    const listener = new Listener({
      at,
      purpose: `exposed path ${path}`,
      logger: this.#logger,
      sockets: this.#sockets,
      onConnection: socket => {
        socket.on('error', () => {})
        if (connections.size >= maxConnections || !isFrom(sources, socket)) return void socket.destroy()
        connections.add(socket, http1)
        this.#connections.set(socket, path)
        socket.once('close', () => this.#connections.delete(socket))
        accept(socket)
      },
    })
    const close = () => {
      listener.close()
      server.close()
      proxy.close()
      for (const [socket, served] of connections) retire(socket, served)
    }
    return { listener, server, close }
  }
}

/**
 * Creates the response object for a request that is served as if it had not asked for an upgrade (RFC 9110, 7.8). Some clients offer `h2c`
 * with every request. Accepting that would let them request any path over the upgraded connection.
 */
function withoutUpgrade(request: IncomingMessage, socket: Socket): ServerResponse {
  for (const name of ['connection', 'upgrade', 'http2-settings']) delete request.headers[name]
  const response = new ServerResponse(request)
  response.shouldKeepAlive = false
  response.assignSocket(socket)
  response.once('finish', () => socket.end())
  return response
}

/** Closes the client's connection if the app's response ends early, so that it does not look complete. */
function closeIfCut(answer: IncomingMessage, client: { destroy(): void }): void {
  answer.once('close', () => {
    if (!answer.complete) client.destroy()
  })
}

function isFrom(sources: Exposed['sources'], socket: Socket): boolean {
  return sources === undefined || sources.includes(plainAddress(socket.remoteAddress ?? ''))
}

function isPath(path: string, url: string | undefined): boolean {
  if (url === undefined) return false
  const query = url.indexOf('?')
  return (query === -1 ? url : url.slice(0, query)) === path
}

function bracketed(address: string): string {
  return address.includes(':') ? `[${address}]` : address
}
