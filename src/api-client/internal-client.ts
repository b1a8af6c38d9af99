/**
 * HTTP client for the internal API of the agent (wire/proxies/internal-api.ts), over TCP or a unix socket. Every response is limited in size and
 * time.
 */
import type { Agent as HttpConnections, ClientRequest, IncomingMessage } from 'node:http'
import { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { httpAgent, ownRequest } from '../lib/dial/http-agent.ts'
import { MeshError, messageOf, type ErrorCode } from '../lib/errors.ts'
import { proxyNode } from '../wire/proxies/internal-api.ts'
import { requestAgent } from './request.ts'
import { capabilityHeaders, ownCapabilities, xdsCapabilities } from '../wire/snapshots/proxy-capabilities.ts'

const answerLimits = { maxBytes: 1024 * 1024, timeoutMs: 10_000 } as const

/** Error codes for the HTTP statuses that a caller may want to distinguish. */
const codes: Partial<Record<number, ErrorCode>> = { 400: 'bad-request', 403: 'permission-denied', 404: 'not-found', 409: 'conflict' }

interface Connecting {
  /** Set for a client that makes frequent calls. */
  keepAlive?: boolean
  /** Closes a keep-alive connection that has been unused for this time. */
  idleMs?: number
  /** Opens the connections of a client inside the agent. */
  connect?: () => Duplex
}

export class InternalClient {
  readonly #address: AgentAddress
  /** Connection pools for both schemes, because the address may change to one with TLS (api-client/client.ts). */
  readonly #connections: { http: HttpConnections; https: HttpConnections } | undefined
  readonly #connect: (() => Duplex) | undefined

  constructor(address: AgentAddress, { keepAlive = false, idleMs, connect }: Connecting = {}) {
    this.#connect = connect
    this.#address = address
    if (!/^(?:https?|unix):\/\//.test(address.url)) {
      throw new MeshError('bad-request', `the agent address "${address.url}" has no http://, https:// or unix:// in front: add it`)
    }
    const options = { keepAlive, maxSockets: 1, timeout: idleMs }
    if (keepAlive) this.#connections = { http: httpAgent(false, options), https: httpAgent(true, options) }
  }

  /** Returns a client of the same agent that reuses its connection for calls in quick succession. The caller must close it. */
  forBursts(): InternalClient {
    return new InternalClient(this.#address, this.#connect ? { connect: this.#connect } : { keepAlive: true, idleMs: 5000 })
  }

  /** Closes the keep-alive connections. */
  close(): void {
    this.#connections?.http.destroy()
    this.#connections?.https.destroy()
  }

  /** The address for error messages, without user and path. */
  get at(): string {
    const { url } = this.#address
    if (url.startsWith('unix://')) return url
    const { protocol, host } = new URL(url)
    return `${protocol}//${host}`
  }

  /**
   * Requests a streamed response, which the caller must read and close. `onFailure` gets `isDown` as true if nothing listens at the agent's
   * address.
   */
  stream(
    path: string,
    onAnswer: (answer: IncomingMessage) => void,
    onFailure: (message: string, isDown: boolean) => void,
    headers: Record<string, string> = {},
  ): ClientRequest {
    const request = this.#request('GET', path, { ...capabilityHeaders(this.#connect ? xdsCapabilities : ownCapabilities), ...headers })
    request.on('response', onAnswer)
    request.on('error', (error: NodeJS.ErrnoException) =>
      onFailure(messageOf(error), error.code === 'ECONNREFUSED' || error.code === 'ENOENT'),
    )
    request.setTimeout(answerLimits.timeoutMs, () => request.destroy(new Error('no response from the agent')))
    request.end()
    return request
  }

  /** Sends JSON and returns the JSON of a 200 response. Throws for any other. */
  put(path: string, body: unknown, signal: AbortSignal, headers?: Record<string, string>): Promise<unknown> {
    return this.#exchange('PUT', path, body, signal, headers)
  }

  get(path: string, signal: AbortSignal): Promise<unknown> {
    return this.#exchange('GET', path, undefined, signal)
  }

  #exchange(method: string, path: string, body: unknown, signal: AbortSignal, headers?: Record<string, string>): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const request = this.#request(method, path, { ...headers, 'content-type': 'application/json' }, signal)
      request.on('error', reject)
      request.setTimeout(answerLimits.timeoutMs, () => request.destroy(new Error('no response from the agent')))
      request.on('response', answer => {
        readText(answer)
          .then(text => {
            if (answer.statusCode !== 200)
              throw new MeshError(
                codes[answer.statusCode ?? 0] ?? 'unavailable',
                `the agent answered ${answer.statusCode}: ${text.slice(0, 512)}`,
              )
            resolve(JSON.parse(text))
          }, reject)
          .catch(reject)
      })
      request.end(JSON.stringify(body))
    })
  }

  #request(method: string, path: string, headers: Record<string, string>, signal?: AbortSignal): ClientRequest {
    const { url, node, partition } = this.#address
    try {
      return requestAgent(this.#address, {
        method,
        path: node === undefined ? path : `${path}?${proxyNode}=${encodeURIComponent(node)}`,
        agent: this.#connections?.[url.startsWith('https:') ? 'https' : 'http'],
        createConnection: this.#connect,
        // Set the timeout here to cover connecting too: `request.setTimeout` starts only once the socket has connected.
        timeout: this.#connect ? undefined : answerLimits.timeoutMs,
        headers: { ...headers, ...(partition && { 'x-consul-partition': partition }) },
        signal,
      })
    } catch (error) {
      // A TLS file may be unreadable while it is replaced. Fail only this request, as if the agent were unreachable.
      return ownRequest({ createConnection: () => new Socket() }).destroy(error as Error)
    }
  }
}

/** Reads a whole response, up to the size limit. */
export function readText(answer: IncomingMessage): Promise<string> {
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = []
    let length = 0
    answer.on('data', (chunk: Buffer) => {
      length += chunk.length
      if (length > answerLimits.maxBytes) answer.destroy(new Error('the response of the agent is too long'))
      else chunks.push(chunk)
    })
    answer.on('error', reject)
    answer.on('close', () =>
      answer.complete ? resolve(Buffer.concat(chunks).toString('utf8')) : reject(new Error('the response of the agent ended early')),
    )
  })
}
