/** Requests to the Kubernetes API. The token and the CA are read for each request, because the kubelet rotates them. */
import { setMaxListeners } from 'node:events'
import { readFileSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import { Agent, request } from 'node:https'
import { join } from 'node:path'
import { abortAfter } from '../../lib/time/abort.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { readLimited } from '../../lib/net/read-limited.ts'
import { trustOnly } from '../../lib/tls/tls-trust.ts'

const timeoutMs = 20_000
const maxRetryAfterSeconds = 120
export const maxResponseBytes = 128 * 1024 * 1024

export class ApiError extends MeshError {
  /** The HTTP status, or 0 if no response arrived. */
  readonly status: number
  /** How long the API server has asked its client to wait. */
  readonly retryAfterMs: number

  constructor(status: number, message: string, retryAfterSeconds = 0) {
    super('unavailable', `Kubernetes API: ${message}`)
    this.status = status
    this.retryAfterMs = Math.min(retryAfterSeconds || 0, maxRetryAfterSeconds) * 1000
  }
}

export function retryAfterMsOf(error: unknown): number {
  return error instanceof ApiError ? error.retryAfterMs : 0
}

export function hasStatus(error: unknown, status: number): boolean {
  return error instanceof ApiError && error.status === status
}

export class KubeClient {
  readonly #url: string
  readonly #credentials: string
  readonly #agent = new Agent({ keepAlive: true })
  readonly #closed = new AbortController()

  /** `credentials` is the directory that holds the files token and ca.crt. */
  constructor(url: string, credentials: string) {
    this.#url = url
    this.#credentials = credentials
    setMaxListeners(0, this.signal)
  }

  /** The body of a PATCH is a JSON patch if it is an array, and otherwise a merge patch. */
  async send<T>(method: string, path: string, body?: object): Promise<T> {
    const response = await this.open(method, path, { body })
    return JSON.parse((await readLimited(response, maxResponseBytes)).toString()) as T
  }

  async find<T>(path: string): Promise<T | undefined> {
    try {
      return await this.send<T>('GET', path)
    } catch (error) {
      if (hasStatus(error, 404)) return undefined
      throw error
    }
  }

  /** Resolves with a 2xx response, whose body the caller must read, and rejects any other status. A watch is aborted after `watchMs`. */
  async open(method: string, path: string, { body, watchMs }: { body?: object; watchMs?: number }): Promise<IncomingMessage> {
    const read = (name: string) => readFileSync(join(this.#credentials, name), 'utf8').trim()
    const format = method === 'PATCH' ? `${Array.isArray(body) ? 'json' : 'merge'}-patch+json` : 'json'
    const headers = { authorization: `Bearer ${read('token')}`, 'content-type': `application/${format}`, 'user-agent': 'isthmus' }
    // A watch uses no pooled connection. It often starts because the previous watch's API server is shutting down.
    const agent = watchMs === undefined && this.#agent
    const options = { method, headers, ...trustOnly(read('ca.crt')), agent, signal: abortAfter(this.signal, watchMs ?? timeoutMs) }
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request(this.#url + path, options, resolve)
        .on('error', error => reject(new ApiError(0, messageOf(error))))
        .end(body && JSON.stringify(body))
    })
    const { statusCode = 0 } = response
    if (statusCode < 300) return response
    const text = (await readLimited(response, maxResponseBytes)).toString()
    const message = text.startsWith('{') ? (JSON.parse(text) as { message?: string }).message : text.slice(0, 200)
    const retryAfter = Number(response.headers['retry-after'])
    throw new ApiError(statusCode, `${method} ${path.split('?')[0]} returned ${statusCode}: ${message}`, retryAfter)
  }

  get signal(): AbortSignal {
    return this.#closed.signal
  }

  /** Aborts in-flight requests, and stops the informers that use this client. */
  close(): void {
    this.#closed.abort()
    this.#agent.destroy()
  }
}
