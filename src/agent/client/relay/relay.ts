/**
 * Relays HTTP requests that this agent cannot answer to its server, unchanged: the server judges the token and writes the answer, so framing,
 * filters and errors are its own. A request without a token gets the agent's default one.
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
import { messageOf } from '../../../lib/errors.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { proxyNode } from '../../../wire/internal-api.ts'
import { endAnswer } from '../../../lib/net/whole-request.ts'
import type { ServerLink } from '../link/server-link.ts'

export interface RelayOptions {
  link: ServerLink
  /** The name of this host's node, whose proxies ask for their snapshots. */
  node: string
  /** That of the node. Default: the default one. */
  partition?: string
  /** Empty if the agent has none. */
  defaultToken: () => string
  /** Default: `maxUnderWay`. */
  maxUnderWay?: number
  clock?: Clock
}

/**
 * Requests of programs at a time. A server takes 1,024 streams of an agent, and node:http2 lets more of them wait without a word: so would the reports of the
 * agent itself, and the snapshots of its proxies.
 */
export const maxUnderWay = 896

/** Requests wait so long for the next server after the connection to one has ended, as in Consul (`rpc_hold_timeout`). */
const holdMs = 7000
/** A read whose server ended before it answered is repeated. */
const maxReads = 5
const againMs = 100

/** They are about one connection (RFC 9110, 7.6.1), or written anew for the next. */
const ofConnection = new Set(['connection', 'keep-alive', 'proxy-connection', 'te', 'upgrade', 'transfer-encoding', 'expect'])
/** As Consul's agents answer; clients look for the beginning. */
const noServer = 'No known Consul servers'
const idleTunnels = 16

export class Relay {
  readonly #options: RelayOptions
  readonly #tunnels: Agent
  /** Reads without a token of their own that a server has not answered yet, with the default token that they have instead. */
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

  /** Requests of programs are under way. They fail if the connection to the server ends. */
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
    // Each part of a long way adds some.
    response.setMaxListeners(0)
    this.#underWay += 1
    response.once('close', () => (this.#underWay -= 1))
    this.#whenUp(request, response, 1)
  }

  #whenUp(request: IncomingMessage, response: ServerResponse, attempt: number): void {
    const { link, clock = systemClock } = this.#options
    // The connection may have ended a moment ago without a word yet.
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
    const { link, clock = systemClock } = this.#options
    const isRead = request.method === 'GET' && request.headers['transfer-encoding'] === undefined && !request.headers['content-length']
    const failed = (error: unknown, wasSent = true) => {
      request.unpipe()
      if (response.headersSent || response.destroyed) return void response.destroy()
      // The server has ended, or is about to. Another one answers.
      if (wasSent && isRead && attempt < maxReads) return void clock.after(againMs, () => this.#whenUp(request, response, attempt + 1))
      const text = `${noServer}: ${messageOf(error)}${wasSent && !isRead ? '; the request was sent, and may still take effect' : ''}`
      response.writeHead(500, plainText(text))
      endAnswer(request, response, text)
    }
    if (!link.isUp) return failed(new Error('this agent has no connection to a server and keeps trying; its log says why'), false)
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
    // Not `pipeline`: it would end the client's connection with the one to the server, which may answer before it has the whole request.
    else request.pipe(relayed)
  }

  /** Sends reads again that wait with another default token: the server would judge them by that one when ACLs are enforced. */
  renewDefaultToken(): void {
    const present = this.#options.defaultToken()
    for (const [relayed, token] of this.#byDefault) if (token !== present) relayed.destroy(new Error('the default token has changed'))
  }

  /** A request of this agent itself. The caller ends it. */
  request(path: string, headers: Record<string, string>, method = 'GET'): ClientRequest {
    const { partition = defaultPartition } = this.#options
    // Otherwise the token of a proxy would choose the partition.
    const own = partition === defaultPartition ? undefined : { 'x-consul-partition': partition }
    return sendRequest({ agent: this.#tunnels, method, path, headers: { host: 'localhost', ...own, ...headers } })
  }

  /** A server has proxies of many nodes. */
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
    // Node closes an idle connection before its server does, but only if that is sooner than a time of its own. A write could meet the end of the connection.
    super({ keepAlive: true, maxFreeSockets: idleTunnels, timeout: 24 * 3_600_000 })
    this.#open = open
  }

  override createConnection(): Duplex {
    return this.#open()
  }
}

/** The headers of a message that is passed on, as node:http takes them. */
export function forwarded(raw: readonly string[]): string[] {
  const kept: string[] = []
  for (let i = 0; i < raw.length; i += 2) if (!ofConnection.has(raw[i]!.toLowerCase())) kept.push(raw[i]!, raw[i + 1]!)
  return kept
}

export function hasToken({ headers, url = '' }: IncomingMessage): boolean {
  return headers['x-consul-token'] !== undefined || headers.authorization !== undefined || /[?&]token=/.test(url)
}
