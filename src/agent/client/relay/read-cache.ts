/**
 * Serves `?cached` requests on a client agent, for the endpoints that Consul's agents cache. A blocking query keeps most responses up to
 * date, and the others are fetched again as `Cache-Control` demands. All other requests are relayed. A response is served only to requests
 * with the token that it was fetched with.
 */
import { request as sendRequest, type IncomingMessage, type ServerResponse } from 'node:http'
import type { Clock } from '../../../lib/clock.ts'
import { parseDuration } from '../../../lib/duration.ts'
import { CachedRead, type ServerAnswer } from './cached-read.ts'
import type { ServerLink } from '../link/server-link.ts'

export interface ReadCacheOptions {
  link: ServerLink
  defaultToken: () => string
  /** `http_config.use_cache`. */
  isEnabled: boolean
  /** Relays a request that the cache does not answer. */
  relay: (request: IncomingMessage, response: ServerResponse) => void
  clock: Clock
}

export const readCacheLimits = {
  answers: 512,
  bytes: 64 * 1024 * 1024,
  /** Maximum age of a response that is served without a server. */
  ageMs: 72 * 3_600_000,
} as const

/** Paths whose responses a blocking query keeps up to date. */
const watched =
  /^\/v1\/(?:catalog\/services$|catalog\/(?:service|connect)\/|health\/(?:service|connect|ingress)\/|connect\/intentions\/match$|discovery-chain\/)/
/** Paths whose responses are fetched again on demand. */
const fetched = /^\/v1\/(?:catalog\/datacenters$|query\/[^/]+\/execute$)/
/** Query parameters that are left out of the cache key, because they affect how a request is served and not the content of the response. */
const notPartOfKey = ['index', 'wait', 'cached', 'stale', 'leader']
const tokenHeaders = ['x-consul-token', 'authorization'] as const
const defaultWaitMs = 5 * 60_000
const maxWaitMs = 10 * 60_000
/** Idle timeout of a fetch: each chunk of the response restarts it. */
const fetchTimeoutMs = 10_000
/** Headers that are not cached: they are hop-by-hop, or are generated for each response. */
const ownHeaders = new Set(['connection', 'keep-alive', 'transfer-encoding', 'content-length', 'date', 'x-cache', 'age'])

/** A request for a cached answer. */
interface Read {
  key: string
  /** The path with the query parameters that are part of the cache key. */
  path: string
  headers: Record<string, string>
  isWatched: boolean
  index: number
  waitMs: number
  control: Control
}

/** Directives of Cache-Control, in ms. */
interface Control {
  maxAgeMs: number
  staleIfErrorMs: number
}

export class ReadCache {
  readonly #options: ReadCacheOptions
  /** Cached responses, least recently used first. */
  readonly #kept = new Map<string, CachedRead>()
  readonly #sizes = new Map<string, number>()
  /** In-flight fetches, so that concurrent requests for one key share a single fetch. */
  readonly #fetching = new Map<string, Promise<ServerAnswer>>()
  #bytes = 0

  constructor(options: ReadCacheOptions) {
    this.#options = options
  }

  get size(): number {
    return this.#kept.size
  }

  /** Answers from the cache if the request allows it. */
  relay(request: IncomingMessage, response: ServerResponse): void {
    const read = this.#options.isEnabled ? this.#readOf(request) : undefined
    if (!read) return this.#options.relay(request, response)
    this.#answer(read, response).catch(() => {
      // Fall back to the relay, which also writes the error if no server is reachable.
      if (response.headersSent) response.destroy()
      else this.#options.relay(request, response)
    })
  }

  close(): void {
    for (const key of this.#kept.keys()) this.#remove(key)
  }

  async #answer(read: Read, response: ServerResponse): Promise<void> {
    let kept = this.#kept.get(read.key)
    let isHit = kept !== undefined && isFreshEnough(kept, read)
    if (!isHit) {
      try {
        const answer = await this.#fetchOnce(read)
        if (answer.status >= 500) throw new Error('the server failed')
        if (answer.status !== 200) {
          this.#remove(read.key)
          return reply(response, answer, undefined)
        }
        // Store the response, unless a concurrent request has changed the cache entry meanwhile.
        if (this.#kept.get(read.key) === kept) this.#keep(read, answer)
        kept = this.#kept.get(read.key)
        if (!kept) return reply(response, answer, undefined)
      } catch (error) {
        isHit = kept !== undefined && kept.ageMs <= (read.isWatched ? readCacheLimits.ageMs : read.control.staleIfErrorMs)
        if (!isHit) throw error
      }
    }
    this.#use(read.key, kept!)
    if (read.isWatched && kept!.answer.index <= read.index) {
      const gone = new AbortController()
      response.once('close', () => gone.abort())
      await kept!.newerThan(read.index, read.waitMs, gone.signal)
      // The entry was removed during the wait, perhaps because the token lost its permission.
      if (this.#kept.get(read.key) !== kept) throw new Error('the response is no longer cached')
      isHit = kept!.ageMs > 0
    }
    reply(response, kept!.answer, isHit ? kept!.ageMs : undefined)
  }

  #fetchOnce(read: Read): Promise<ServerAnswer> {
    const known = this.#fetching.get(read.key)
    if (known) return known
    const silence = new AbortController()
    const timer = setTimeout(() => silence.abort(), fetchTimeoutMs).unref()
    const fetching = this.#fetch(read, 0, silence.signal, () => timer.refresh()).finally(() => {
      clearTimeout(timer)
      this.#fetching.delete(read.key)
    })
    this.#fetching.set(read.key, fetching)
    return fetching
  }

  #keep(read: Read, answer: ServerAnswer): void {
    const { key } = read
    this.#remove(key)
    const { clock } = this.#options
    const kept = new CachedRead(answer, {
      fetch: (index, signal) => this.#fetch(read, index, signal),
      reconnected: (waitMs, signal) => this.#reconnected(waitMs, signal),
      onChange: next => {
        if (this.#kept.get(key) !== kept) return
        if (next) this.#measure(key, next)
        else this.#remove(key)
      },
      clock,
    })
    this.#kept.set(key, kept)
    this.#measure(key, answer)
    if (read.isWatched && answer.index > 0 && this.#kept.has(key)) void kept.watch()
  }

  #use(key: string, kept: CachedRead): void {
    kept.use()
    this.#kept.delete(key)
    this.#kept.set(key, kept)
  }

  /** Records the size of a response, and evicts the least recently used ones to stay within the limits. */
  #measure(key: string, { body }: ServerAnswer): void {
    const size = body.length + key.length + 1024
    this.#bytes += size - (this.#sizes.get(key) ?? 0)
    this.#sizes.set(key, size)
    for (const oldest of this.#kept.keys()) {
      if (this.#kept.size <= readCacheLimits.answers && this.#bytes <= readCacheLimits.bytes) return
      this.#remove(oldest)
    }
  }

  #remove(key: string): void {
    this.#kept.get(key)?.close()
    this.#kept.delete(key)
    this.#bytes -= this.#sizes.get(key) ?? 0
    this.#sizes.delete(key)
  }

  /** Returns undefined for a request that must be relayed instead. That includes a malformed one, which the server will refuse. */
  #readOf(request: IncomingMessage): Read | undefined {
    const { method, url = '/', headers } = request
    if (method !== 'GET') return undefined
    const at = url.indexOf('?')
    if (at === -1) return undefined
    const path = url.slice(0, at)
    const isWatched = watched.test(path)
    if (!isWatched && !fetched.test(path)) return undefined
    const query = new URLSearchParams(url.slice(at))
    if (!query.has('cached') || query.has('consistent')) return undefined
    if (headers['x-consul-namespace'] !== undefined) return undefined
    // Copy the partition header into the query, so that it becomes part of the cache key. A `partition` parameter takes precedence.
    const partition = headers['x-consul-partition']
    if (partition && !query.get('partition')) query.set('partition', String(partition))
    const index = Number(query.get('index') ?? '0')
    const wait = query.get('wait') ?? ''
    const waitMs = wait === '' ? defaultWaitMs : parseDuration(wait)
    const control = controlOf(headers['cache-control'])
    if (!Number.isSafeInteger(index) || index < 0 || waitMs === undefined || !control) return undefined
    for (const name of notPartOfKey) query.delete(name)
    query.sort()
    const asked = `${path}?${query.toString()}`
    const tokens = tokenHeaders.flatMap((name): [string, string][] => {
      const value = headers[name]
      return value === undefined ? [] : [[name, value as string]]
    })
    const token = this.#options.defaultToken()
    if (tokens.length === 0 && !query.has('token') && token !== '') tokens.push(['x-consul-token', token])
    return {
      key: JSON.stringify([asked, tokens]),
      path: asked,
      headers: Object.fromEntries(tokens),
      isWatched,
      index,
      waitMs: Math.min(maxWaitMs, waitMs <= 0 ? defaultWaitMs : waitMs),
      control,
    }
  }

  /** Sends one request to the server, on a dedicated tunnel. */
  #fetch({ path, headers }: Read, index: number, signal: AbortSignal, onData?: () => void): Promise<ServerAnswer> {
    const { link } = this.#options
    const blocking = index > 0 ? `&index=${index}&wait=${maxWaitMs / 1000}s` : ''
    return new Promise((resolve, reject) => {
      const request = sendRequest({
        // node:http uses this option only if no `agent` is set.
        createConnection: () => link.tunnel(),
        path: `${path}&cached${blocking}`,
        headers: { ...headers, connection: 'close' },
        signal,
      })
      request.on('error', reject)
      request.on('response', answer => {
        const chunks: Buffer[] = []
        answer.on('data', (chunk: Buffer) => chunks.push(chunk))
        if (onData) answer.on('data', onData)
        answer.on('error', reject)
        answer.on('close', () => reject(new Error('the connection ended')))
        answer.on('end', () =>
          resolve({
            status: answer.statusCode!,
            headers: answer.rawHeaders.filter((_, i, all) => !ownHeaders.has(all[i - (i % 2)]!.toLowerCase())),
            body: Buffer.concat(chunks),
            index: Number(answer.headers['x-consul-index'] ?? 0),
          }),
        )
      })
      request.end()
    })
  }

  #reconnected(waitMs: number, signal: AbortSignal): Promise<void> {
    const { link, clock } = this.#options
    return new Promise(resolve => {
      const end = () => {
        timer.cancel()
        listening.close()
        signal.removeEventListener('abort', end)
        resolve()
      }
      const timer = clock.after(waitMs, end)
      const listening = link.onChange(() => {
        if (link.isUp) end()
      })
      signal.addEventListener('abort', end, { once: true })
    })
  }
}

/** While a background blocking query watches a response, only the cache's own age limit applies: during an outage, that query already retries. */
function isFreshEnough(kept: CachedRead, { isWatched, control }: Read): boolean {
  return isWatched ? kept.isWatching && kept.ageMs <= readCacheLimits.ageMs : kept.ageMs <= control.maxAgeMs
}

/** Parses Cache-Control as Consul's agents do. Returns undefined if the header is malformed. */
function controlOf(header = ''): Control | undefined {
  const control: Control = { maxAgeMs: readCacheLimits.ageMs, staleIfErrorMs: 0 }
  for (const directive of header.toLowerCase().split(',')) {
    const [name = '', value = ''] = directive.trim().split('=')
    if (name === 'must-revalidate') control.maxAgeMs = -1
    if (name !== 'max-age' && name !== 'stale-if-error') continue
    if (!/^\d+$/.test(value)) return undefined
    if (name === 'stale-if-error') control.staleIfErrorMs = Number(value) * 1000
    else if (control.maxAgeMs !== -1) control.maxAgeMs = value === '0' ? -1 : Number(value) * 1000
  }
  return control
}

/** `ageMs` is undefined for an answer that a server has just given. */
function reply(response: ServerResponse, { status, headers, body }: ServerAnswer, ageMs: number | undefined): void {
  if (response.destroyed) return
  const cache = ageMs === undefined ? ['X-Cache', 'MISS'] : ['X-Cache', 'HIT', 'Age', String(Math.round(ageMs / 1000))]
  response.writeHead(status, [...headers, ...cache, 'Content-Length', String(body.length)])
  response.end(body)
}
