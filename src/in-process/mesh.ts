/**
 * `import { mesh } from 'isthmus/mesh'`: the explicit API of the mesh inside an app. It patches nothing in Node, except as described at
 * `mesh.grpc`. With `isthmus/register`, the mesh is already started.
 */
import { Agent as HttpAgent, type ClientRequestArgs } from 'node:http'
import { createRequire } from 'node:module'
import { Socket, type NetConnectOpts } from 'node:net'
import type * as Undici from 'undici'
import { splitHostPort } from '../lib/net/address.ts'
import { MeshError } from '../lib/errors.ts'
import { hostOf, parseImportedHost, parseMeshName } from '../mesh/plan/mesh-names.ts'
import { dialledVirtualAddress } from '../proxy/by-name/dialled-address.ts'
import { current, type Caller, type RunningMesh } from './running-mesh.ts'
import type { MeshOptions } from './settings.ts'

export { MeshError, type ErrorCode } from '../lib/errors.ts'
export type { Caller, MeshOptions }

const xfccHeader = 'x-forwarded-client-cert'
/**
 * This header identifies the caller if the `mesh` config entry sets `SanitizeXForwardedClientCert`. Otherwise the app gets
 * X-Forwarded-Client-Cert, and a caller can forge this header, so X-Forwarded-Client-Cert takes precedence.
 */
const callerHeader = 'x-isthmus-caller'

type Connection = Pick<Socket, 'remoteAddress' | 'remotePort'>

/** A request of node:http, node:http2, express, fastify, koa or ws; a call of grpc-js; or a socket that a server has accepted. */
export type Incoming =
  | { socket: Connection | null; headers: Record<string, string | string[] | undefined> }
  | { getPeer(): string; metadata: { get(key: string): (string | Buffer)[] } }
  | Socket

export interface Mesh {
  /** Starts the mesh. Resolves when the app can call its upstreams, or when `waitMs` has passed. Does nothing after `isthmus/register`. */
  start(options?: MeshOptions): Promise<void>
  /** Resolves when callers can reach this service, too. Rejects with the reason if they cannot; the mesh keeps trying. */
  ready(): Promise<void>
  /** Drains the service's callers, and deregisters the service if it came from a file. The app can still make calls. */
  drain(): Promise<void>
  /** Ends the mesh and its connections at once. */
  close(): Promise<void>
  /** The global `fetch`, using `dispatcher`. */
  readonly fetch: typeof fetch
  /** A dispatcher for undici. Calls to upstreams go through the mesh; all other calls are made as usual. */
  readonly dispatcher: Undici.Dispatcher
  /** An agent for node:http, axios, got and ws. Calls to upstreams go through the mesh; all other calls are made as usual. */
  readonly httpAgent: HttpAgent
  /**
   * The arguments for a client of grpc-js, to be used with insecure credentials. `upstream` is `api`, `api@west` or `team-b/default/api`.
   * grpc-js does not accept custom sockets, so this patches `socket.connect` for the one address in `target`.
   */
  grpc(upstream: string): { target: string; options: Record<string, string | number> }
  /** Returns the caller's identity, or undefined if the request did not come through the mesh, whatever its headers say. */
  caller(request: Incoming): Caller | undefined
}

function running(): RunningMesh {
  if (current.mesh !== undefined) return current.mesh
  const next = 'the mesh is not started: call mesh.start() first, or run node with --import isthmus/register'
  throw new MeshError('unavailable', current.absence ? `${current.absence}: use fetch or another client without this API` : next)
}

/** Returns a socket that is connected through the mesh, or undefined if the destination is not in the mesh. */
function connect({
  host,
  port,
  path,
  timeout,
}: {
  host?: string | null
  port?: number | string | null
  path?: string | null
  timeout?: number
}) {
  const socket = new Socket()
  const taken = running().take(socket, { host, port, path })
  if (taken === undefined) return undefined
  if (timeout) socket.setTimeout(timeout)
  return taken === 'taken' ? socket : socket.connect(taken as NetConnectOpts)
}

class MeshHttpAgent extends HttpAgent {
  override createConnection(options: ClientRequestArgs, done?: Parameters<HttpAgent['createConnection']>[1]) {
    try {
      return connect({ ...options, path: options.socketPath }) ?? super.createConnection(options, done)
    } catch (error) {
      // The request emits the error as an event.
      process.nextTick(done!, error)
      return undefined
    }
  }
}

function createDispatcher(): Undici.Dispatcher {
  // undici is loaded at its first use, because it takes 5 MiB.
  const { Agent, buildConnector } = createRequire(import.meta.url)('undici') as typeof Undici
  const usual = buildConnector({})
  return new Agent({
    connect(options, done) {
      const { protocol, hostname: host, port } = options
      if (protocol !== 'http:' && parseMeshName(host) !== undefined)
        return done(new MeshError('invalid', `the mesh adds TLS by itself: call http://${host}`), null)
      const isTls = protocol !== 'http:'
      const isOffered = !isTls || (dialledVirtualAddress(host) ?? parseImportedHost(host, current.mesh?.place)) !== undefined
      const socket = isOffered ? connect({ host, port: port || (isTls ? 443 : 80) }) : undefined
      if (socket === undefined) return usual(options, done)
      const failed = (error: Error) => done(error, null)
      socket.once('error', failed).once('connect', () => {
        socket.off('error', failed)
        // The app's own TLS runs inside the mesh's mTLS.
        if (isTls) usual({ ...options, httpSocket: socket }, done)
        else done(null, socket)
      })
    },
  })
}

function callerOf(request: Incoming): Caller | undefined {
  if ('getPeer' in request) {
    // grpc-js writes IPv6 addresses without brackets.
    const from = splitHostPort(request.getPeer().replace(/^(?!\[)(.*:.*):(\d+)$/, '[$1]:$2'))
    const xfcc = (request.metadata.get(xfccHeader)[0] ?? request.metadata.get(callerHeader)[0])?.toString()
    return running().callerOf({ remoteAddress: from?.host, remotePort: from?.port }, xfcc)
  }
  if ('remoteAddress' in request) return running().callerOf(request, undefined)
  if (!('socket' in request)) {
    const text =
      'mesh.caller needs the connection of a request, because anybody can write headers: pass the request of node:http or the call of grpc-js'
    throw new MeshError('bad-request', text)
  }
  const xfcc = (request.headers[xfccHeader] ?? request.headers[callerHeader])?.toString()
  return running().callerOf(request.socket ?? { remoteAddress: undefined, remotePort: undefined }, xfcc)
}

let starting: Promise<void> | undefined
let dispatcher: Undici.Dispatcher | undefined
let httpAgent: HttpAgent | undefined

async function start(options: MeshOptions): Promise<void> {
  if (current.absence !== undefined) throw new MeshError('unsupported', current.absence)
  const { AppMesh, readSettings } = await import('./owner.ts')
  const started = new AppMesh(readSettings(options, process.env), { hasHook: false })
  current.mesh = started
  await started.start().catch((error: unknown) => {
    current.mesh = undefined
    throw error instanceof MeshError ? error : new MeshError('invalid', (error as Error).message, { cause: error })
  })
}

export const mesh: Mesh = {
  start(options = {}) {
    if (current.mesh === undefined) starting ??= start(options).finally(() => (starting = undefined))
    return starting ?? Promise.resolve()
  },
  ready: async () => running().ready(),
  drain: async () => running().drain(),
  async close() {
    await starting?.catch(() => {})
    const closed = current.mesh
    current.mesh = undefined
    await closed?.close()
  },
  fetch: (input, init) => fetch(input, { ...init, dispatcher: mesh.dispatcher }),
  get dispatcher() {
    return (dispatcher ??= createDispatcher())
  },
  get httpAgent() {
    return (httpAgent ??= new MeshHttpAgent({ keepAlive: true }))
  },
  grpc(upstream) {
    const [, partition, name = upstream] = /^([^/@]+)\/default\/([^/@]+)$/.exec(upstream) ?? []
    const [service = '', peer = '', ...rest] = name.split('@')
    const host = hostOf({ service, peer, partition })
    if (rest.length > 0 || parseMeshName(host) === undefined)
      throw new MeshError('bad-request', `${JSON.stringify(upstream)} is not an upstream: write SERVICE or SERVICE@PEER`)
    return { target: `ipv4:${running().addressFor(host)}:80`, options: { 'grpc.default_authority': host, 'grpc.enable_http_proxy': 0 } }
  },
  caller: callerOf,
}
