// A small Kubernetes API server on loopback: objects by path, paged lists, watches from a version, patches and token reviews. It ignores selectors.
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { createServer } from 'node:https'
import type { AddressInfo, Socket } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { KubeClient } from '../../src/kubernetes/api/client.ts'
import type { KubeObject } from '../../src/kubernetes/api/objects.ts'
import type { Closing } from '../../src/lib/closing.ts'
import { isObject } from '../../src/lib/shape.ts'
import type { TestAgent } from '../support/scenes/agent-parts.ts'

type Stored = KubeObject & Record<string, unknown>

const isIn = (collection: string, path: string) =>
  [path, path.replace(/\/namespaces\/[^/]+(?=\/)/, '')].some(each => each.replace(/\/[^/]+$/, '') === collection)

function merged(target: unknown, patch: unknown): unknown {
  if (!isObject(target) || !isObject(patch)) return patch
  return { ...target, ...Object.fromEntries(Object.entries(patch).map(([key, value]) => [key, merged(target[key], value)])) }
}

export class FakeApi {
  readonly objects = new Map<string, Stored>()
  /** The status of a review, by token. */
  readonly reviews = new Map<string, object>()
  readonly requests: string[] = []
  /** Matching requests get status 500. */
  failing: RegExp | undefined
  failures = 0
  /** All requests get status 429 with this Retry-After. */
  retryAfter: number | undefined
  /** Watches get no events. */
  isLagging = false
  readonly #events: { path: string; line: string }[] = []
  readonly #watches = new Map<ServerResponse, string>()
  #compacted = 0
  #token = ''
  #dir = ''
  #url = ''

  /** The agent lends its CA and its directory. */
  async start({ parts: { ca }, dir }: TestAgent, closing: Closing): Promise<this> {
    const { certPem: cert, privateKeyPem: key } = await ca.issueServerCertificate(['127.0.0.1'])
    const server = createServer({ cert, key, keepAliveTimeout: 0 }, (request, response) => {
      text(request).then(
        body => this.#serve(request, JSON.parse(body || '{}') as Stored, response),
        () => {},
      )
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    // `closeAllConnections` misses a connection that is still in its TLS handshake, which would keep the test's process alive.
    const sockets = new Set<Socket>()
    server.on('connection', (socket: Socket) => sockets.add(socket.once('close', () => sockets.delete(socket))))
    closing.keep(server, each => {
      each.close()
      for (const socket of sockets) socket.destroy()
    })
    this.#dir = dir
    this.#url = `https://127.0.0.1:${(server.address() as AddressInfo).port}`
    writeFileSync(join(dir, 'ca.crt'), ca.roots().value.roots[0]!.rootCert)
    this.rotateToken()
    return this
  }

  client(): KubeClient {
    return new KubeClient(this.#url, this.#dir)
  }

  rotateToken(): void {
    writeFileSync(join(this.#dir, 'token'), (this.#token = randomUUID()))
  }

  /** Creates the object, or merges into it. */
  put(path: string, patch: object = {}): Stored {
    const metadata = {
      name: path.split('/').at(-1),
      namespace: /\/namespaces\/([^/]+)\//.exec(path)?.[1],
      uid: randomUUID(),
      generation: 0,
    }
    const object = merged(this.objects.get(path) ?? { metadata }, patch) as Stored
    if ('spec' in patch) object.metadata.generation! += 1
    this.#emit(path, this.objects.has(path) ? 'MODIFIED' : 'ADDED', object)
    this.objects.set(path, object)
    return object
  }

  delete(path: string): void {
    this.#emit(path, 'DELETED', this.objects.get(path)!)
    this.objects.delete(path)
  }

  /** `compacts`: they cannot resume after missed events. */
  endWatches(compacts: boolean): void {
    if (compacts) this.#compacted = this.#events.length
    for (const response of this.#watches.keys()) response.end()
    this.#watches.clear()
    this.isLagging = false
  }

  /** Like a restore of etcd: the last changes are lost, and their versions are used again. */
  restore(lostPaths: string[]): void {
    for (const path of lostPaths) this.objects.delete(path)
    this.#events.length -= lostPaths.length
    for (const response of this.#watches.keys()) response.destroy()
  }

  #emit(path: string, type: string, object: Stored): void {
    object.metadata.resourceVersion = String(this.#events.length + 1)
    const line = `${JSON.stringify({ type, object })}\n`
    this.#events.push({ path, line })
    for (const [response, collection] of this.#watches) if (!this.isLagging && isIn(collection, path)) response.write(line)
  }

  #serve({ method, url = '', headers }: IncomingMessage, body: Stored, response: ServerResponse): unknown {
    const send = (status: number, value: object = {}) => response.writeHead(status).end(JSON.stringify(value))
    const { pathname, searchParams: query } = new URL(url, this.#url)
    const path = pathname.replace(/\/status$/, '')
    this.requests.push(`${method} ${url}`)
    if (headers.authorization !== `Bearer ${this.#token}`) return send(401)
    if (this.failing?.test(url)) return send(500, { message: `failure ${++this.failures}` })
    if (this.retryAfter !== undefined) return response.writeHead(429, { 'retry-after': String(this.retryAfter) }).end('{}')
    if (query.has('watch')) return this.#watch(path, query, response)
    if (query.has('limit')) {
      const all = [...this.objects].flatMap(([at, object]) => (isIn(path, at) ? object : []))
      const start = Number(query.get('continue'))
      const end = start + Number(query.get('limit'))
      const metadata = { resourceVersion: String(this.#events.length), continue: end < all.length ? String(end) : '' }
      return send(200, { metadata, items: all.slice(start, end) })
    }
    if (path.endsWith('/tokenreviews')) return send(201, { status: this.reviews.get((body['spec'] as { token: string }).token) })
    if (method === 'POST') return send(201, this.put(`${path}/${body.metadata.name}`, body))
    const stored = this.objects.get(path)
    if (!stored || method === 'GET') return send(stored ? 200 : 404, stored)
    const version = body.metadata?.resourceVersion
    return version && version !== stored.metadata.resourceVersion ? send(409) : send(200, this.put(path, body))
  }

  #watch(collection: string, query: URLSearchParams, response: ServerResponse): void {
    const version = Number(query.get('resourceVersion'))
    response.flushHeaders()
    if (version < this.#compacted) return void response.end('{"type":"ERROR","object":{"code":410,"message":"too old"}}\n')
    for (const { path, line } of this.#events.slice(version)) if (isIn(collection, path)) response.write(line)
    const timeout = setTimeout(() => this.#watches.delete(response) && response.end(), Number(query.get('timeoutSeconds')) * 1000).unref()
    this.#watches.set(response, collection)
    response.on('close', () => {
      clearTimeout(timeout)
      this.#watches.delete(response)
    })
  }
}
