/**
 * HTTP client for the internal API of the agent (wire/internal-api.ts), over TCP or a unix socket. Every response is limited in size and
 * time.
 */
import { readFileSync } from 'node:fs'
import type { Agent as HttpConnections, ClientRequest, IncomingMessage, RequestOptions } from 'node:http'
import type { Duplex } from 'node:stream'
import { hostOfUrl } from '../lib/address.ts'
import type { AgentAddress } from '../lib/agent-address.ts'
import { tlsConnectionOptions } from '../lib/client-tls.ts'
import { httpAgent, ownRequest } from '../lib/dial/http-agent.ts'
import { MeshError, messageOf, type ErrorCode } from '../lib/errors.ts'
import { unrefInApp } from '../lib/unref-sockets.ts'
import { exposesChecksHeader, proxyNode } from '../wire/internal-api.ts'

const answerLimits = { maxBytes: 1024 * 1024, timeoutMs: 10_000 } as const

/** Refusals that a caller may want to tell apart. */
const codes: Partial<Record<number, ErrorCode>> = { 400: 'bad-request', 403: 'permission-denied', 404: 'not-found', 409: 'conflict' }

export class InternalClient {
  readonly #address: AgentAddress
  /** One of each kind, because the address may become one with TLS (api-client/client.ts). */
  readonly #connections: { http: HttpConnections; https: HttpConnections } | undefined
  readonly #connect: (() => Duplex) | undefined

  /** `keepAlive`: for a client that calls again and again. `connect`: for one inside the agent. */
  constructor(address: AgentAddress, { keepAlive = false, connect }: { keepAlive?: boolean; connect?: () => Duplex } = {}) {
    this.#connect = connect
    this.#address = address
    if (!/^(?:https?|unix):\/\//.test(address.url)) {
      throw new MeshError('bad-request', `the agent address "${address.url}" has no http://, https:// or unix:// in front: add it`)
    }
    const options = { keepAlive, maxSockets: 1 }
    if (keepAlive) this.#connections = { http: httpAgent(false, options), https: httpAgent(true, options) }
  }

  /** Closes connections that were kept. */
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

  /** Requests a streamed response. The caller reads and closes it. */
  stream(path: string, onAnswer: (answer: IncomingMessage) => void, onFailure: (message: string) => void): ClientRequest {
    const request = this.#request('GET', path, { [exposesChecksHeader]: '1' }).on('socket', unrefInApp)
    request.on('response', onAnswer)
    request.on('error', error => onFailure(messageOf(error)))
    request.setTimeout(answerLimits.timeoutMs, () => request.destroy(new Error('no response from the agent')))
    request.end()
    return request
  }

  /** Sends JSON and returns the JSON of a 200 response. Throws for any other. */
  put(path: string, body: unknown, signal: AbortSignal): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const request = this.#request('PUT', path, { 'content-type': 'application/json' }, signal).on('socket', unrefInApp)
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
    const token = this.#token()
    const options: RequestOptions = {
      method,
      path: node === undefined ? path : `${path}?${proxyNode}=${encodeURIComponent(node)}`,
      agent: this.#connections?.[url.startsWith('https:') ? 'https' : 'http'] ?? httpAgent(url.startsWith('https:')),
      headers: {
        host: 'localhost',
        ...headers,
        ...(token ? { 'x-consul-token': token } : {}),
        ...(partition ? { 'x-consul-partition': partition } : {}),
      },
      ...(signal ? { signal } : {}),
    }
    if (this.#connect) return ownRequest({ ...options, agent: undefined, createConnection: this.#connect })
    if (url.startsWith('unix://')) return ownRequest({ ...options, socketPath: url.slice('unix://'.length) })
    const { protocol, port, host } = new URL(url)
    Object.assign(options, { host: hostOfUrl(url), port })
    options.headers = { ...(options.headers as Record<string, string>), host }
    return protocol === 'https:' ? this.#secureRequest(options) : ownRequest(options)
  }

  /** A file that cannot be read is like no token: the agent says what it thinks of that. */
  #token(): string | undefined {
    const { token, tokenFile } = this.#address
    if (tokenFile === undefined) return token
    try {
      const text = readFileSync(tokenFile, 'utf8').trim()
      // Other characters cannot be sent in a header.
      return /^[\x21-\x7e]*$/.test(text) ? text : undefined
    } catch {
      return undefined
    }
  }

  /** Files that cannot be used fail the request, like an agent that cannot be reached: they may be replaced at this moment. */
  #secureRequest(options: RequestOptions): ClientRequest {
    try {
      return ownRequest({ ...options, ...tlsConnectionOptions(this.#address.tls ?? {}) })
    } catch (error) {
      return ownRequest(options).destroy(error as Error)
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
