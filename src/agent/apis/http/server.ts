/**
 * The HTTP server of the agent: node:http servers that share one route table. A request is checked in this order: connection limit, guard,
 * path, method, blocked endpoints, common parameters, permissions, body; then the handler runs. No request may end the process. Details of
 * unexpected errors go to the log, never to the client. http-listeners.ts does the first of these steps, and dispatcher.ts the last three.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { BlockList } from 'node:net'
import type { Duplex } from 'node:stream'
import { TLSSocket } from 'node:tls'
import { noCommandsHeader } from '../../../lib/text/commands-header.ts'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { parseNetwork } from '../../../lib/net/network.ts'
import { type Origin, originText } from '../../../lib/net/origin.ts'
import type { Method } from '../../../wire/api/api.ts'
import { Dispatcher, type DispatchConfig, type Routed } from './dispatcher.ts'
import { errorReply, errorHeaders } from './errors.ts'
import { guard, isLocal } from './guard.ts'
import { HttpListeners, type HttpAddress, type HttpsListener } from './http-listeners.ts'
import { refusalOf } from './https-server.ts'
import { type ChangeableLimits, httpLimits } from './limits.ts'
import { apiMetrics, type CountAnswer } from './metrics.ts'
import type { LocalParts } from './parts.ts'
import { PendingResponses } from './pending-responses.ts'
import { canonicalHeader, empty, failedMeta, json, type Reply, send, text } from './reply.ts'
import { urlForLog } from './request-log.ts'
import { parseQuery } from './request.ts'
import { type Route, isLocalRoute } from './route.ts'
import { parseTarget, Router, type Target } from './router.ts'
import { routes } from './routes.ts'
import { allowSlowUpload } from './slow-uploads.ts'
import { UiFiles } from './ui/files.ts'

export interface HttpConfig extends DispatchConfig {
  allowedHosts?: readonly string[]
  responseHeaders?: Record<string, string>
  blockEndpoints?: readonly string[]
  allowWriteHttpFrom?: readonly string[]
  /** Where the web UI is served, with a slash at both ends; undefined if it is off. */
  uiPath?: string | undefined
}

export interface HttpServerOptions {
  listen: HttpAddress | HttpAddress[]
  /** The same API over TLS. */
  https?: HttpsListener
  agent: LocalParts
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
  /** Set only on a client agent: relays the requests that the agent cannot answer itself to a server. */
  relay?: RelayRequest
  /**
   * Returns the reason why clients on other hosts are currently refused, if they are. Called for each such request without a client
   * certificate.
   */
  closedToOthers?: () => string | undefined
}

/** Relays a request to a server. Returns `stream` for an endless response, which this agent does not wait for when it closes. */
export type RelayRequest = (request: IncomingMessage, response: ServerResponse, origin: Origin) => 'stream' | void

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
  const { listeners } = server
  let [port, httpsPort] = [0, 0]
  try {
    for (const address of Array.isArray(options.listen) ? options.listen : [options.listen]) {
      const bound = await listeners.listen(address)
      port ||= bound
    }
    for (const address of options.https?.listen ?? []) {
      const bound = await listeners.listen(address, options.https)
      httpsPort ||= bound
    }
  } catch (error) {
    await server.close()
    throw error
  }
  return {
    port,
    httpsPort,
    serve: (connection, origin) => listeners.accept(connection, origin),
    close: () => server.close(),
  }
}

/** Consul's exact text, because programs match it. */
const uiDisabled = 'Consul Agent: UI disabled. To enable, set ui_config.enabled=true in the agent configuration and restart.'
/** Grace period for in-flight requests when the server closes. */
const closingMs = 2000

class ApiServer {
  readonly listeners: HttpListeners
  readonly #dispatcher: Dispatcher
  readonly #agent: LocalParts
  readonly #logger: Logger
  readonly #countAnswer: CountAnswer
  readonly #router = new Router(routes)
  readonly #limits: ChangeableLimits
  readonly #relay: RelayRequest | undefined
  readonly #closedToOthers: () => string | undefined
  readonly #pending = new PendingResponses()
  readonly #allowedHosts: ReadonlySet<string>
  readonly #blockEndpoints: readonly string[]
  readonly #ui: UiFiles | undefined
  readonly #writers: BlockList | undefined
  readonly #common: Record<string, string>
  readonly #managementTokenFile: string | undefined

  constructor(options: HttpServerOptions) {
    const { agent, logger, config = {} } = options
    const limits = { ...httpLimits, ...options.limits }
    this.#agent = agent
    this.#countAnswer = apiMetrics(agent.metrics)
    this.#logger = logger
    this.#limits = limits
    const { defaultQueryTimeMs = httpLimits.defaultWaitMs, maxQueryTimeMs = httpLimits.maxWaitMs } = options
    const waits = { defaultMs: Math.min(defaultQueryTimeMs, maxQueryTimeMs), maxMs: maxQueryTimeMs }
    this.#dispatcher = new Dispatcher({ agent, config, limits, waits })
    this.listeners = new HttpListeners({ agent, limits, logger }, (request, response) => void this.#serve(request, response))
    this.#allowedHosts = new Set((config.allowedHosts ?? []).map(each => each.toLowerCase()))
    this.#managementTokenFile = options.managementTokenFile
    this.#relay = options.relay
    this.#closedToOthers = options.closedToOthers ?? (() => undefined)
    this.#blockEndpoints = config.blockEndpoints ?? []
    if (config.uiPath) this.#ui = new UiFiles(config.uiPath, this.#blockEndpoints)
    this.#writers = writersOf(config.allowWriteHttpFrom ?? [])
    this.#common = {
      ...Object.fromEntries(Object.entries(config.responseHeaders ?? {}).map(([name, value]) => [canonicalHeader(name), value])),
      Vary: 'Accept-Encoding',
    }
  }

  async close(): Promise<void> {
    this.#dispatcher.close()
    await this.listeners.close(() => this.#pending.drain(closingMs))
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const refused = refusalOf(request.socket)
    if (refused) return answerRefused(request, response, refused)
    const origin = this.listeners.originOf(request.socket)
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
        common: route?.unregistered ? { Vary: 'Accept-Encoding' } : this.#commonHeaders(routed.origin, value),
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
      if (this.#relay && !isLocalRoute(route)) {
        if (this.#relay(request, response, routed.origin) === 'stream') this.#pending.remove(response)
        return
      }
      reply(await this.#dispatcher.handle(route, request, response, query, routed))
    } catch (error) {
      reply(this.#failure(error, request, response, { route, origin: routed.origin }))
    }
  }

  /** Computed for each response, because the default policy changes with the ACL mode. */
  #commonHeaders(origin: Origin, reply: Reply): Record<string, string> {
    return {
      ...this.#common,
      // A relayed response has the leader's header.
      ...(reply.kind !== 'passed-on' && noCommandsHeader),
      ...(this.#dispatcher.translatesWan(origin) && { 'X-Consul-Translate-Addresses': 'true' }),
      'X-Consul-Default-Acl-Policy': this.#agent.acl.defaultPolicy,
    }
  }

  #mayWrite(origin: Origin): boolean {
    if (origin.kind === 'unix' || origin.kind === 'server' || this.#writers === undefined) return true
    return this.#writers.check(origin.address, origin.address.includes(':') ? 'ipv6' : 'ipv4')
  }

  #failure(
    error: unknown,
    request: IncomingMessage,
    response: ServerResponse,
    { route, origin }: { route: Route | undefined; origin: Origin },
  ): Reply {
    const explained = this.#dispatcher.explained(error)
    const { status, body, expected } = errorReply(explained)
    if (!expected)
      this.#logger.error(
        { method: request.method, route: route?.path, error: messageOf(error), stack: (error as Error)?.stack },
        'request failed',
      )
    // Close the connection, because the rest of an oversized body is left unread.
    if (status === 413) response.setHeader('Connection', 'close')
    const lacksToken = explained instanceof MeshError && explained.reason === 'token-required'
    const read = route?.method === 'GET' && route.agentLocal !== true && status === 500
    return text(lacksToken && isLocal(origin, request.headers) ? this.#withTokenFile(body) : body, status, {
      ...(read && failedMeta),
      ...errorHeaders(explained),
    })
  }

  #withTokenFile(body: string): string {
    if (this.#managementTokenFile === undefined) return body
    return `${body} This agent keeps a management token in ${this.#managementTokenFile}.`
  }
}

function answerRefused(request: IncomingMessage, response: ServerResponse, { status, body }: { status: number; body: string }): void {
  response.on('error', () => response.destroy())
  response.setHeader('Connection', 'close')
  send(response, text(body, status), { request, common: {}, pretty: false, compress: false, timeoutMs: httpLimits.answerTimeoutMs })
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
