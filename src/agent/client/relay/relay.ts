/**
 * Relays the HTTP requests that a client agent cannot answer to its server, unchanged. The server authorizes them and writes the response,
 * including framing, filtering and errors. A request without a token gets the agent's default token.
 */
import {
  Agent,
  request as sendRequest,
  type ClientRequest,
  type IncomingMessage,
  type OutgoingHttpHeaders,
  type ServerResponse,
} from 'node:http'
import type { Duplex } from 'node:stream'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { messageOf, type ErrorReason, errorHeader } from '../../../lib/errors.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { proxyNode } from '../../../wire/proxies/internal-api.ts'
import { endAnswer } from '../../../lib/net/whole-request.ts'
import type { ServerLink } from '../link/server-link.ts'

export interface RelayOptions {
  link: ServerLink
  /** The name of this host's node. It is added to the requests of proxies, such as those for snapshots. */
  node: string
  /** The node's partition; the default partition if absent. */
  partition?: string
  /** Returns the agent's default ACL token; empty if it has none. */
  defaultToken: () => string
  /** Limit of concurrent relayed requests. Default: the constant `maxUnderWay`. */
  maxUnderWay?: number
  /** Appended to the error of a request while no server is connected. */
  outageAdvice?: string | undefined
  clock?: Clock
}

/**
 * Limit of concurrent relayed requests. A server allows an agent 1,024 streams, and node:http2 silently queues any more. The limit leaves
 * room for the agent's own reports and the snapshots of its proxies.
 */
export const maxUnderWay = 896

/** How long requests wait for a new connection after the previous one has closed, like Consul's `rpc_hold_timeout`. */
const holdMs = 7000
/** Maximum attempts of a read whose connection closes before the response. */
const maxReads = 5
const againMs = 100

/** Headers that are not forwarded: they are hop-by-hop (RFC 9110, 7.6.1), or are generated again for the next hop. */
const ofConnection = new Set(['connection', 'keep-alive', 'proxy-connection', 'te', 'upgrade', 'transfer-encoding', 'expect'])
/** The same error prefix as in Consul, because clients match on it. */
const noServer = 'No known Consul servers'
const idleTunnels = 16

export class Relay {
  readonly #options: RelayOptions
  readonly #tunnels: Agent
  /** Pending reads that carry no token of their own, each with the default token that it was sent with. */
  readonly #byDefault = new Map<ClientRequest, string>()
  #underWay = 0
  /** When the last connection to a server ended, in monotonic ms. */
  #lostMs = Number.NEGATIVE_INFINITY

  constructor(options: RelayOptions) {
    this.#options = options
    const { link, clock = systemClock } = options
    this.#tunnels = new TunnelAgent(() => link.tunnel())
    link.onChange(() => {
      if (!link.isUp) this.#lostMs = clock.monotonicMs()
    })
  }

  /** Whether relayed requests are in flight. They fail if the connection to the server closes. */
  get isBusy(): boolean {
    return this.#underWay > 0
  }

  relay(request: IncomingMessage, response: ServerResponse): void {
    const { maxUnderWay: most = maxUnderWay } = this.#options
    if (this.#underWay >= most) {
      const text = `${most} requests of this host are pending at its server, which is the limit; use fewer blocking queries, or ?cached\n`
      response.setHeader('Connection', 'close').writeHead(429, plainText(text))
      endAnswer(request, response, text)
      return
    }
    // Each stage of the relay adds listeners, which would trigger Node's leak warning.
    response.setMaxListeners(0)
    this.#underWay += 1
    response.once('close', () => (this.#underWay -= 1))
    this.#whenUp(request, response, 1)
  }

  #whenUp(request: IncomingMessage, response: ServerResponse, attempt: number): void {
    const { link, clock = systemClock } = this.#options
    // Wait up to `holdMs` after the connection was lost. Its close event may not have fired yet, so also count from the server's last
    // response.
    const leftMs = Math.max(link.lastHeardMs ?? Number.NEGATIVE_INFINITY, this.#lostMs) + holdMs - clock.monotonicMs()
    if (link.isUp || leftMs <= 0) return this.#send(request, response, attempt)
    const end = () => {
      timer.cancel()
      change.close()
      response.off('close', end)
    }
    const goOn = () => {
      end()
      this.#send(request, response, attempt)
    }
    const timer = clock.after(leftMs, goOn)
    const change = link.onChange(() => link.isUp && goOn())
    response.once('close', end)
  }

  #send(request: IncomingMessage, response: ServerResponse, attempt: number): void {
    if (response.destroyed) return
    const { link, outageAdvice = '', clock = systemClock } = this.#options
    const isRead = request.method === 'GET' && request.headers['transfer-encoding'] === undefined && !request.headers['content-length']
    const failed = (error: unknown, wasSent = true) => {
      request.unpipe()
      if (response.headersSent || response.destroyed) return void response.destroy()
      // The server has stopped, or is stopping. Retry the read, which another server may answer.
      if (wasSent && isRead && attempt < maxReads) return void clock.after(againMs, () => this.#whenUp(request, response, attempt + 1))
      const text = `${noServer}: ${messageOf(error)}${wasSent && !isRead ? '; the request was sent, and may still take effect' : ''}`
      response.writeHead(500, { ...plainText(text), [errorHeader]: 'no-server' satisfies ErrorReason })
      endAnswer(request, response, text)
    }
    if (!link.isUp)
      return failed(new Error(`this agent has no connection to a server and keeps trying; its log says why${outageAdvice}`), false)
    const headers = forwarded(request.rawHeaders)
    const token = this.#options.defaultToken()
    if (token !== '' && !hasToken(request)) headers.push('X-Consul-Token', token)
    const hasBody = request.headers['transfer-encoding'] !== undefined
    if (hasBody) headers.push('Transfer-Encoding', 'chunked')
    const relayed = sendRequest({ agent: this.#tunnels, method: request.method, path: this.#pathOf(request.url ?? '/'), headers })
    if (isRead && !hasToken(request)) {
      this.#byDefault.set(relayed, token)
      for (const event of ['response', 'close']) relayed.once(event, () => this.#byDefault.delete(relayed))
    }
    let isAnswered = false
    relayed.on('error', error => isAnswered || failed(error))
    relayed.on('response', answer => {
      response.writeHead(answer.statusCode!, answer.statusMessage, forwarded(answer.rawHeaders))
      // Headers of a stream are sent before its first line.
      if (answer.headers['content-length'] === undefined) response.flushHeaders()
      answer.pipe(response, { end: false })
      answer.once('end', () => {
        isAnswered = true
        request.unpipe(relayed)
        endAnswer(request, response)
      })
      answer.once('close', () => answer.readableEnded || response.destroy())
      answer.on('error', () => response.destroy())
    })
    response.once('close', () => relayed.destroy())
    if (isRead) relayed.end()
    // Avoid `pipeline`: it would close the client's connection together with the server's, and the server may respond before it has read
    // the whole request.
    else request.pipe(relayed)
  }

  /**
   * Resends pending reads that carry a previous default token. Otherwise the server would authorize them by that token when ACLs are
   * enforced.
   */
  renewDefaultToken(): void {
    const present = this.#options.defaultToken()
    for (const [relayed, token] of this.#byDefault) if (token !== present) relayed.destroy(new Error('the default token has changed'))
  }

  /** Starts a request on behalf of this agent. The caller must call `end` on it. */
  request(path: string, headers: Record<string, string>, method = 'GET'): ClientRequest {
    const { partition = defaultPartition } = this.#options
    // Name the node's partition explicitly. Otherwise the server would derive the partition from the proxy's token.
    const own = partition === defaultPartition ? undefined : { 'x-consul-partition': partition }
    return sendRequest({ agent: this.#tunnels, method, path, headers: { host: 'localhost', ...own, ...headers } })
  }

  /** Adds the node name to a proxy's request, because a server serves the proxies of many nodes. */
  #pathOf(url: string): string {
    if (!url.startsWith('/v1/internal/isthmus/') || new URLSearchParams(url.split('?')[1]).has(proxyNode)) return url
    return `${url}${url.includes('?') ? '&' : '?'}${proxyNode}=${encodeURIComponent(this.#options.node)}`
  }

  close(): void {
    this.#tunnels.destroy()
  }
}

function plainText(text: string): OutgoingHttpHeaders {
  return { 'Content-Type': 'text/plain; charset=utf-8', 'Content-Length': Buffer.byteLength(text) }
}

/** Sends requests over connections that `open` makes. */
export class TunnelAgent extends Agent {
  readonly #open: () => Duplex

  constructor(open: () => Duplex) {
    // Node honours the server's keep-alive hint only if it is shorter than the agent's own `timeout`, so set one. Otherwise a write could
    // race with the server closing an idle connection.
    super({ keepAlive: true, maxFreeSockets: idleTunnels, timeout: 24 * 3_600_000 })
    this.#open = open
  }

  override createConnection(): Duplex {
    return this.#open()
  }
}

/** Returns the headers to forward, as the flat list of names and values that node:http accepts. */
export function forwarded(raw: readonly string[]): string[] {
  const kept: string[] = []
  for (let i = 0; i < raw.length; i += 2) if (!ofConnection.has(raw[i]!.toLowerCase())) kept.push(raw[i]!, raw[i + 1]!)
  return kept
}

export function hasToken({ headers, url = '' }: IncomingMessage): boolean {
  return headers['x-consul-token'] !== undefined || headers.authorization !== undefined || /[?&]token=/.test(url)
}
