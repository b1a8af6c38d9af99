/**
 * The HTTP server of the agent: node:http servers that share one route table. A request is checked in this order: connection limit, guard,
 * path, method, blocked endpoints, common parameters, permissions, body; then the handler runs. No request may end the process. Details of
 * unexpected errors go to the log, never to the client.
 */
import { createServer, type IncomingMessage, type RequestListener, type Server, type ServerResponse } from 'node:http'
import { type AddressInfo, BlockList, type Server as NetServer, type Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { TLSSocket } from 'node:tls'
import { messageOf, MeshError } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { OpenSockets } from '../lib/open-sockets.ts'
import { parseNetwork } from '../../lib/net/network.ts'
import { type Origin, originOf, originText } from '../../lib/net/origin.ts'
import { enforceTimeLimits } from '../../lib/net/request-time-limits.ts'
import { clearSocketFile, fitsSocketPath, maxSocketPathBytes } from '../../lib/net/socket-file.ts'
import { type ReadTables, VisibleTables } from '../catalog/visible-tables.ts'
import { askedNode } from './asked-agent.ts'
import { handleAttributed } from './attributed.ts'
import { Caller } from './caller.ts'
import { errorReply } from './errors.ts'
import { ConnectionCounter, guard, isLocal, isRelayed, refusalOfOrigin } from './guard.ts'
import { createHttpsServer, refusalOf, refuse, type ListenerSecurity } from './https-server.ts'
import { Freshness } from './freshness.ts'
import { type ChangeableLimits, httpLimits, proxyConnections } from './limits.ts'
import { apiMetrics, type CountAnswer } from './metrics.ts'
import { demandNeeds } from './needs.ts'
import { fromHeader, notLeading } from './other-servers.ts'
import type { AgentParts } from './parts.ts'
import { listenWithAccess, type SocketAccess } from './socket-access.ts'
import { PendingResponses } from './pending-responses.ts'
import {
  askedDatacenter,
  checkDatacenter,
  parseQuery,
  type Query,
  type ReadDefaults,
  type ReadOptions,
  readOptions,
  refuseNamespace,
  tokenOf,
} from './request.ts'
import { canonicalHeader, empty, failedMeta, json, type Reply, send, text } from './reply.ts'
import type { Call, Method, Route } from './route.ts'
import { readBody } from './request-body.ts'
import { Ending, headerOf, RequestCall } from './request-call.ts'
import { urlForLog } from './request-log.ts'
import { markEarlierCommand } from './earlier-command.ts'
import { guardedReply } from './while-allowed.ts'
import { parseTarget, Router, type Target } from './router.ts'
import { allowSlowUpload, continuesUpload } from './slow-uploads.ts'
import { routes } from './routes.ts'
import { UiFiles } from './ui/files.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { ExportedTables } from '../catalog/exported-tables.ts'
import { choosePartition, hasJsonBody, mayMove, namedInBody, namedInUrl, type Asking } from './partition-choice.ts'
import { withPartition } from './partition-members.ts'

export type HttpAddress = { host: string; port: number } | { socketPath: string; access?: SocketAccess | undefined }

export interface HttpConfig {
  allowedHosts?: readonly string[]
  responseHeaders?: Record<string, string>
  blockEndpoints?: readonly string[]
  allowWriteHttpFrom?: readonly string[]
  useCache?: boolean
  /** Reads of catalog and health may be as stale unless they say otherwise; 0 for not at all. */
  discoveryMaxStaleMs?: number
  translateWanAddrs?: boolean
  /** Where the web UI is served, with a slash at both ends; undefined if it is off. */
  uiPath?: string | undefined
}

export interface HttpServerOptions {
  listen: HttpAddress | HttpAddress[]
  /** The same API over TLS. */
  https?: HttpsListener
  agent: AgentParts
  logger: Logger
  /** `http_config` of the agent's configuration. */
  config?: HttpConfig
  /** Replaces values of `httpLimits`. */
  limits?: Partial<ChangeableLimits>
  /** Wait times of blocking queries: the default, and the maximum. Taken from `httpLimits` if not set. */
  defaultQueryTimeMs?: number
  maxQueryTimeMs?: number
  /** File with a management token. Clients on this machine that are refused without a token are told about it. */
  managementTokenFile?: string | undefined
  /** Only for an agent without the cluster's data: takes the requests that it cannot answer itself. */
  relay?: RelayRequest
  /** Why clients on other hosts are refused now; undefined if they are not. Asked for each request without a client certificate. */
  closedToOthers?: () => string | undefined
}

/** Has a server answer the request. Returns `stream` for an answer without end, which does not keep this agent from closing. */
export type RelayRequest = (request: IncomingMessage, response: ServerResponse, origin: Origin) => 'stream' | void

export interface HttpsListener {
  listen: HttpAddress[]
  security: ListenerSecurity
  handshakeTimeoutMs: number
}

export interface HttpServer {
  /** Port of the first TCP address; 0 if there is none. */
  port: number
  httpsPort: number
  /** Serves the API on a connection that another part of the agent accepted. */
  serve: (connection: Duplex, origin: Origin) => void
  close(): Promise<void>
}

export async function startHttpServer(options: HttpServerOptions): Promise<HttpServer> {
  const server = new ApiServer(options)
  try {
    for (const address of Array.isArray(options.listen) ? options.listen : [options.listen]) {
      const port = await server.listen(address)
      server.port ||= port
    }
    for (const address of options.https?.listen ?? []) {
      const port = await server.listen(address, options.https)
      server.httpsPort ||= port
    }
  } catch (error) {
    await server.close()
    throw error
  }
  return {
    port: server.port,
    httpsPort: server.httpsPort,
    serve: (connection, origin) => server.accept(connection, origin),
    close: () => server.close(),
  }
}

/** Consul's answer, because programs look for that text. */
const uiDisabled = 'Consul Agent: UI disabled. To enable, set ui_config.enabled=true in the agent configuration and restart.'
/** Time that running requests get for their response when the server closes. */
const closingMs = 2000
const tooManyConnections = 'Your IP is issuing too many concurrent connections, please rate limit your calls\n'

const agentLocalRead: ReadOptions = { consistency: 'leader', cached: false, maxAgeMs: Number.POSITIVE_INFINITY }

/** A request after its path was matched. */
interface Routed {
  path: string
  params: Record<string, string | undefined>
  origin: Origin
}

interface Received {
  request: IncomingMessage
  response: ServerResponse
  query: Query
  routed: Routed
  read: () => ReadOptions
}

class ApiServer {
  readonly #agent: AgentParts
  readonly #logger: Logger
  readonly #countAnswer: CountAnswer
  readonly #router = new Router(routes)
  readonly #servers: Server[] = []
  readonly #secureSockets = new OpenSockets()
  readonly #limits: ChangeableLimits
  readonly #waits: Call['waits']
  readonly #counter: ConnectionCounter
  /** Set when a connection is accepted; refused connections have none. */
  readonly #origins = new WeakMap<Duplex, Origin>()
  /** Parses the requests of `accept`; listens nowhere. */
  readonly #accepting: Server
  readonly #relay: RelayRequest | undefined
  readonly #closedToOthers: () => string | undefined
  /** The requests that handlers work on. */
  readonly #running = new Set<Ending>()
  #isClosing = false
  readonly #pending = new PendingResponses()
  readonly #allowedHosts: ReadonlySet<string>
  readonly #blockEndpoints: readonly string[]
  readonly #ui: UiFiles | undefined
  readonly #writers: BlockList | undefined
  readonly #config: HttpConfig
  readonly #common: Record<string, string>
  /** Undefined where no other server writes. */
  readonly #freshness: Freshness | undefined
  readonly #managementTokenFile: string | undefined
  port = 0
  httpsPort = 0

  constructor(options: HttpServerOptions) {
    this.#agent = options.agent
    if (options.agent.others) this.#freshness = new Freshness(options.agent)
    this.#countAnswer = apiMetrics(options.agent.metrics)
    this.#logger = options.logger
    this.#limits = { ...httpLimits, ...options.limits }
    const { defaultQueryTimeMs = httpLimits.defaultWaitMs, maxQueryTimeMs = httpLimits.maxWaitMs } = options
    this.#waits = { defaultMs: Math.min(defaultQueryTimeMs, maxQueryTimeMs), maxMs: maxQueryTimeMs }
    this.#counter = new ConnectionCounter(this.#limits.connectionsPerClient, () => proxyConnections(this.#agent.localAgent))
    this.#allowedHosts = new Set((options.config?.allowedHosts ?? []).map(each => each.toLowerCase()))
    this.#config = options.config ?? {}
    this.#managementTokenFile = options.managementTokenFile
    this.#relay = options.relay
    this.#closedToOthers = options.closedToOthers ?? (() => undefined)
    this.#accepting = createServer(this.#httpOptions(), (request, response) => void this.#serve(request, response))
    this.#accepting.maxHeadersCount = 0
    enforceTimeLimits(
      this.#accepting.on(
        'clientError',
        (error, connection) => continuesUpload(error, connection, this.#limits.requestTimeoutMs) || connection.destroy(),
      ),
    )
    this.#blockEndpoints = this.#config.blockEndpoints ?? []
    if (this.#config.uiPath) this.#ui = new UiFiles(this.#config.uiPath, this.#blockEndpoints)
    this.#writers = writersOf(this.#config.allowWriteHttpFrom ?? [])
    this.#common = {
      ...Object.fromEntries(Object.entries(this.#config.responseHeaders ?? {}).map(([name, value]) => [canonicalHeader(name), value])),
      Vary: 'Accept-Encoding',
    }
  }

  /** Returns the port; 0 for a unix socket. */
  async listen(address: HttpAddress, secure?: HttpsListener): Promise<number> {
    const http = this.#httpOptions()
    const serve: RequestListener = (request, response) => void this.#serve(request, response)
    const handshakes = new ConnectionCounter(this.#limits.connectionsPerClient * 2, () => proxyConnections(this.#agent.localAgent))
    const admit = (server: NetServer, socket: Socket) => {
      const origin = originOf(server, socket)
      return origin !== undefined && handshakes.admit(socket, origin)
    }
    const server = secure ? createHttpsServer({ http, ...secure, admit }, serve) : createServer(http, serve)
    if (secure) this.#secureSockets.follow(server)
    // By default node drops headers beyond a number, and the dropped one could be Origin: all are read, and requests with too many are refused.
    server.maxHeadersCount = 0
    server.prependListener(secure ? 'secureConnection' : 'connection', (socket: Socket) => this.#admit(server, socket))
    server.on('clientError', (error: NodeJS.ErrnoException, socket) => {
      if (!continuesUpload(error, socket, this.#limits.requestTimeoutMs)) refuseMalformed(error, socket as Socket)
    })
    if ('socketPath' in address) await prepareSocketPath(address.socketPath)
    const listen = () =>
      new Promise<void>((resolve, reject) => {
        server.once('error', error => reject(cannotListen(address, error)))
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

  /** Blocking queries are answered at once with the current state. */
  async close(): Promise<void> {
    this.#isClosing = true
    for (const ending of this.#running) ending.abort()
    this.#freshness?.close()
    const closed = this.#servers.map(server => new Promise<void>(resolve => server.close(() => resolve())))
    await this.#pending.drain(closingMs)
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

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const refused = refusalOf(request.socket)
    if (refused) return answerRefused(request, response, refused)
    const origin = this.#origins.get(request.socket)
    if (!origin) return void request.socket.destroy()
    response.on('error', () => response.destroy())
    this.#pending.add(response)
    if (this.#logger.isLevelEnabled('debug')) {
      const startedMs = performance.now()
      response.once('close', () => this.#logFinished(request, response, origin, performance.now() - startedMs))
    }
    const plain = (reply: Reply, close = false) => {
      if (close) response.setHeader('Connection', 'close')
      send(response, reply, { request, common: {}, pretty: false, compress: false, timeoutMs: this.#limits.answerTimeoutMs })
    }
    if (request.rawHeaders.length / 2 > httpLimits.headerCount) return plain(empty({}, 431), true)
    const target = parseTarget(request.url ?? '')
    // HTTP/0.9 requests have no headers to check, and of two Host headers the guard would see only one.
    if (!target || request.httpVersionMajor !== 1 || (request.headersDistinct['host']?.length ?? 0) > 1) return plain(empty({}, 400), true)
    const isEncrypted = request.socket instanceof TLSSocket
    const isUiFile = this.#ui?.serves(target.path)
    const refusal = guard(request, target.authority ?? request.headers.host, origin, {
      allowedHosts: this.#allowedHosts,
      isEncrypted,
      isUiFile,
    })
    if (refusal) return plain(text(refusal.body, refusal.status), true)
    const isAnyone = origin.kind === 'tcp' && !(request.socket instanceof TLSSocket && request.socket.authorized)
    const closed = isAnyone ? this.#closedToOthers() : undefined
    if (closed !== undefined) return plain(text(closed, 403), true)
    if (isUiFile) return plain(this.#ui!.reply(request, target.path, this.#common))
    if (target.path === '/') return plain(text(uiDisabled, 200))
    if (!this.#ui && (target.path === '/ui' || target.path === '/ui/'))
      return plain(text(`${uiDisabled}\nThis is isthmus; its flag for that is: isthmus agent --ui\n`, 404))
    markEarlierCommand(request, origin)
    const routed = this.#router.route(request.method ?? '', target)
    if (routed.kind === 'answer') return plain({ kind: 'bytes', status: routed.status, headers: routed.headers, body: routed.body })
    await this.#serveRoute(request, response, target, { ...routed, origin })
  }

  #logFinished({ method, url = '' }: IncomingMessage, response: ServerResponse, origin: Origin, ms: number): void {
    // No status: the client closed the connection before the response.
    const status = response.headersSent ? response.statusCode : undefined
    this.#logger.debug({ method, url: urlForLog(url), status, from: originText(origin), latency: `${ms.toFixed(1)}ms` }, 'request finished')
  }

  async #serveRoute(
    request: IncomingMessage,
    response: ServerResponse,
    target: Target,
    routed: Routed & { methods: ReadonlyMap<Method, Route>; allow: string },
  ): Promise<void> {
    const query = parseQuery(target.query)
    const route = routed.methods.get(request.method as Method)
    const beganMs = performance.now()
    const reply = (value: Reply) => {
      const waits = route?.isLongPoll || query?.has('index') || query?.has('hash')
      if (route) this.#countAnswer(route, value.status, waits ? undefined : performance.now() - beganMs)
      if (value.kind === 'stream') this.#pending.remove(response)
      send(response, value, {
        request,
        common: route?.unregistered ? { Vary: 'Accept-Encoding' } : this.#commonHeaders(routed.origin),
        pretty: this.#agent.config.dev || (query?.has('pretty') ?? false),
        compress: route?.plain !== true,
        timeoutMs: this.#limits.answerTimeoutMs,
      })
    }
    try {
      const ownOptions = [...routed.methods.values()].some(each => each.ownOptions)
      if (request.method === 'OPTIONS') return reply(ownOptions ? json({}, { Allow: routed.allow }) : empty({ Allow: routed.allow }))
      const isBlocked =
        this.#blockEndpoints.some(prefix => routed.path.startsWith(prefix)) || (query && route?.isBlocked?.(this.#blockEndpoints, query))
      if (routed.origin.kind !== 'server' && isBlocked) {
        return reply(text('Endpoint is blocked by agent configuration', 403))
      }
      if (!route)
        return reply(
          text(`method ${request.method} not allowed`, 405, { Allow: ownOptions ? routed.allow.replace('OPTIONS,', '') : routed.allow }),
        )
      if (route.method !== 'GET' && !this.#mayWrite(routed.origin)) return reply(text('Access is restricted', 403))
      if (!query) return reply(empty({}, 500))
      if (route.body === 'upload') allowSlowUpload(request, response)
      if (this.#relay && (!route.agentLocal || route.relayed)) {
        if (this.#relay(request, response, routed.origin) === 'stream') this.#pending.remove(response)
        return
      }
      reply(await this.#handle(route, request, response, query, routed))
    } catch (error) {
      reply(this.#failure(error, request, response, { route, origin: routed.origin }))
    }
  }

  async #handle(route: Route, request: IncomingMessage, response: ServerResponse, query: Query, routed: Routed): Promise<Reply> {
    refuseNamespace(query, request.headers)
    const { resolver, tables, servers } = this.#agent
    // It is passed on only once.
    if (route.atLeader && routed.origin.kind === 'server' && !servers.isLeading) return notLeading()
    const refusal = resolver.deniesByDefault ? undefined : refusalOfOrigin(route, routed.origin, request.headers)
    if (refusal !== undefined) {
      // The request body is not read.
      response.setHeader('Connection', 'close')
      throw new MeshError('permission-denied', refusal)
    }
    let options: ReadOptions | undefined
    // Not at once: what is wrong with them is said only to those who may read.
    const read = () =>
      (options ??= route.agentLocal ? agentLocalRead : readOptions(query, request.headers, this.#readDefaults(routed.path)))
    if (this.#freshness) await this.#freshness.before(route, read())
    // The present default token: a request that waits is judged again when the permissions of the former one end.
    const token = () => tokenOf(query, request.headersDistinct) || (isRelayed(routed.origin) ? '' : this.#agent.defaultToken())
    if (resolver.learn && (route.needs.kind !== 'nothing' || route.scope === 'token')) await new Caller(resolver, token, undefined).learn()
    const asking = {
      route,
      rest: routed.params['*'] ?? '',
      named: namedInUrl(route, query, request.headers),
      token,
      origin: routed.origin,
      from: () => clientOf(request, routed.origin),
    }
    // Another server may have just created it.
    if (asking.named !== '' && this.#agent.partitions && !this.#agent.partitions.get(asking.named)) await tables.catchUp()?.catch(() => {})
    const received = { request, response, query, routed, read }
    const body = hasJsonBody(route) && mayMove(this.#agent, asking) ? await readBody(request, route, this.#limits) : undefined
    const named = body && namedInBody(route, body, asking.named, this.#agent.config.partition)
    return this.#answer(named ? { ...asking, named } : asking, received, body)
  }

  /** `body` is given if it was read already. */
  async #answer(asking: Asking, received: Received, body: Buffer | undefined): Promise<Reply> {
    const { route, token } = asking
    const { request, response, query, routed, read } = received
    const { agent, partition } = choosePartition(this.#agent, asking)
    const from = routed.params['proxy'] ?? clientOf(request, routed.origin)
    // Another server has judged these, and recorded what was missing.
    const isRecorded = routed.origin.kind === 'server' && route.needs.kind === 'permissions'
    const caller = new Caller(agent.resolver, token, isRecorded ? undefined : { from, request: `${route.method} ${route.path}` })
    const ending = new Ending()
    const call = new RequestCall({
      agent: agentFor(agent, partition, caller),
      unfiltered: agent.tables,
      caller,
      partition,
      request,
      method: route.method,
      path: routed.path,
      query,
      params: routed.params,
      origin: routed.origin,
      translateWanAddrs: this.#translatesWan(routed.origin),
      waits: this.#waits,
      ending,
      token,
      read,
    })
    demandNeeds(route, call, caller)
    if (!route.agentLocal) checkDatacenter(askedDatacenter(query), agent.config.datacenter, call.agent.tables)
    const stop = () => ending.abort()
    response.once('close', stop)
    this.#running.add(ending)
    if (this.#isClosing) stop()
    const watching = this.#freshness?.watch(route, read(), ending)
    try {
      // Not destroyed when the handler stops reading early: the error response still has to be sent on this connection.
      if (route.body === 'upload') call.upload = request.iterator({ destroyOnReturn: false }) as AsyncIterable<Buffer>
      else if (route.method !== 'GET') call.body = body ?? (await readBody(request, route, this.#limits))
      const named = body === undefined && hasJsonBody(route) ? namedInBody(route, call.body, asking.named, partition) : undefined
      if (named !== undefined && named !== partition) return await this.#answer({ ...asking, named }, received, call.body)
      if (call.body.length > 0) demandNeeds(route, call, caller)
      // Wrong options are refused, whether the handler reads them or not.
      read()
      if (route.atLeader && routed.origin.kind !== 'server' && agent.others) {
        // The leader does not know which node has asked.
        if (partition !== defaultPartition && !request.headers['x-consul-partition'])
          request.rawHeaders.push('X-Consul-Partition', partition)
        const answer = await agent.others.answerOfLeader({
          request,
          body: call.body,
          askedNode: askedNode(call),
          from,
          signal: ending.signal,
        })
        if (answer) return answer
      }
      let found = guardedReply(await handleAttributed(route, call, asking.from), call)
      if (ending.reason instanceof MeshError) throw ending.reason
      if (partition !== defaultPartition && found.kind === 'json') found = { ...found, value: withPartition(found.value, partition) }
      return this.#freshness?.dated(found, read()) ?? found
    } finally {
      watching?.close()
      response.removeListener('close', stop)
      this.#running.delete(ending)
    }
  }

  /** Computed for each response, because the default policy changes with the ACL mode. */
  /** The setting of the agent that the client asked. */
  #translatesWan(origin: Origin): boolean {
    return (origin.kind === 'node' ? origin : this.#config).translateWanAddrs === true
  }

  #commonHeaders(origin: Origin): Record<string, string> {
    return {
      ...this.#common,
      ...(this.#translatesWan(origin) && { 'X-Consul-Translate-Addresses': 'true' }),
      'X-Consul-Default-Acl-Policy': this.#agent.acl.defaultPolicy,
    }
  }

  #mayWrite(origin: Origin): boolean {
    if (origin.kind === 'unix' || origin.kind === 'server' || this.#writers === undefined) return true
    return this.#writers.check(origin.address, origin.address.includes(':') ? 'ipv6' : 'ipv4')
  }

  #readDefaults(path: string): Partial<ReadDefaults> {
    const discovery = path.startsWith('/v1/catalog/') || path.startsWith('/v1/health/')
    return { useCache: this.#config.useCache ?? true, maxStaleMs: discovery ? this.#config.discoveryMaxStaleMs : 0 }
  }

  #failure(
    error: unknown,
    request: IncomingMessage,
    response: ServerResponse,
    { route, origin }: { route: Route | undefined; origin: Origin },
  ): Reply {
    const { status, body, expected } = errorReply(this.#freshness?.explained(error) ?? error)
    if (!expected)
      this.#logger.error(
        { method: request.method, route: route?.path, error: messageOf(error), stack: (error as Error)?.stack },
        'request failed',
      )
    // The rest of a body that is too large is not read.
    if (status === 413) response.setHeader('Connection', 'close')
    const read = route?.method === 'GET' && route.agentLocal !== true && status === 500
    return text(isLocal(origin, request.headers) ? this.#withTokenFile(body) : body, status, read ? failedMeta : {})
  }

  #withTokenFile(body: string): string {
    if (this.#managementTokenFile === undefined || !body.includes('anonymous token lacks permission')) return body
    return `${body} This agent keeps a management token in ${this.#managementTokenFile}.`
  }
}

/** The parts of a partition, with tables of what the caller may read. The agent's own are inherited, which is faster than a copy. */
function agentFor(parts: AgentParts, partition: string, caller: Caller): Call['agent'] {
  const { tables, config } = parts
  // A prototype for each other partition would give each its own class, which slows every handler.
  const agent = (config.partition === defaultPartition || !parts.partitions ? Object.create(parts) : { ...parts }) as { tables: ReadTables }
  agent.tables = partition === config.partition ? new VisibleTables(tables, caller) : new ExportedTables(tables, partition, caller)
  return agent as Call['agent']
}

function answerRefused(request: IncomingMessage, response: ServerResponse, { status, body }: { status: number; body: string }): void {
  response.on('error', () => response.destroy())
  response.setHeader('Connection', 'close')
  send(response, text(body, status), { request, common: {}, pretty: false, compress: false, timeoutMs: httpLimits.answerTimeoutMs })
}

/** For logs and reports. */
function clientOf(request: IncomingMessage, origin: Origin): string {
  // Most clients of other hosts have the address 127.0.0.1 there.
  if (origin.kind === 'node') return `node ${origin.node || origin.id}`
  const told = origin.kind === 'server' ? headerOf(request, fromHeader.toLowerCase()) : undefined
  return told === undefined ? originText(origin) : decodeURIComponent(told)
}

/** Networks whose clients may write; undefined if all may. */
function writersOf(networks: readonly string[]): BlockList | undefined {
  if (networks.length === 0) return undefined
  const list = new BlockList()
  for (const text of networks) {
    const network = parseNetwork(text)
    if (network) list.addSubnet(network.address, network.bits, network.family)
  }
  return list
}

/** Responds to requests that node's parser rejects, then closes the connection. */
function refuseMalformed(error: NodeJS.ErrnoException, socket: Socket): void {
  // The answer is sent already if the client takes too long for the rest of a request that was refused.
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

function cannotListen(address: HttpAddress, error: Error): MeshError {
  const where = 'socketPath' in address ? `unix://${address.socketPath}` : `${address.host}:${address.port}`
  return new MeshError(
    'unavailable',
    `cannot listen for HTTP on ${where}: ${error.message}; stop the process that uses it, or set ports.http`,
    {
      cause: error,
    },
  )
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
