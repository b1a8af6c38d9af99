/**
 * The ports at which an app calls services by name: the HTTP proxy port, and local ports for single names. They listen on loopback only,
 * because any client that connects makes its calls with the sidecar's identity.
 */
import { toNodeSocket, type ClientSocket } from '../sockets/client-socket.ts'
import { isLoopbackHost, type HostPort } from '../../lib/net/address.ts'
import { MeshError } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { serveHttp1 } from '../http1/connection.ts'
import { defaultHttp1Limits } from '../http1/limits.ts'
import { resetWhenHeard } from '../outbound/outbound-tcp.ts'
import type { Outbound } from '../outbound/outbound.ts'
import { Listener } from '../sockets/listener.ts'
import type { ListeningSockets } from '../sockets/listening-sockets.ts'
import type { NameResolver } from './name-resolver.ts'
import { readFormerProxy, type FormerProxy } from './pass-through.ts'
import { ProxyRequests } from './proxy-requests.ts'
import type { CpuBudget } from '../io/cpu-budget.ts'
import type { RevocableSockets } from './revocable-sockets.ts'

export interface NameListenerOptions {
  /** A loopback address for an HTTP proxy, through which the app calls any service by name. Port 0 selects a free port. */
  httpProxy?: HostPort | undefined
  /**
   * The HTTP proxy ports to open, by listener name; used only with `httpProxy`. Each value is the app's former proxy, to which that port
   * forwards requests for hosts outside the mesh. The listener named `http proxy` binds the port of `httpProxy`, and the others bind free
   * ports. By default only that listener exists, and it forwards to the proxy in the `http_proxy` variable of this process.
   */
  formerProxies?: ReadonlyMap<string, FormerProxy | undefined> | undefined
  /** Ports on 127.0.0.1 for services that the registration does not list, by upstream name (`db?peer=west`). */
  localPorts?: ReadonlyMap<string, number> | undefined
}

export interface ByNameParts {
  resolver: NameResolver
  outbound: Outbound
  /** Connections to hosts outside the mesh, which are closed when the mesh config entry sets MeshDestinationsOnly. */
  outside: RevocableSockets
  logger: Logger
  sockets: ListeningSockets
  cpuBudget?: CpuBudget | undefined
  cacheDir?: string | undefined
}

export class NameListeners {
  readonly #options: NameListenerOptions
  readonly #parts: ByNameParts
  readonly #listeners = new Map<string, Listener>()

  constructor(options: NameListenerOptions, parts: ByNameParts) {
    const { httpProxy } = options
    if (httpProxy && !isLoopbackHost(httpProxy.host))
      throw new MeshError('bad-request', `the HTTP proxy at ${httpProxy.host} would let other hosts call as this service: use 127.0.0.1`)
    this.#options = options
    this.#parts = parts
  }

  /** Returns the bound port of a listener. `name` is `http proxy`, or a name in `localPorts`. */
  port(name: string): number | undefined {
    return this.#listeners.get(name)?.port
  }

  /** Resolves after the first attempt to bind each port. */
  async open(): Promise<void> {
    const { httpProxy, localPorts = [] } = this.#options
    if (httpProxy) this.#listenAsProxy(httpProxy)
    for (const [key, port] of localPorts)
      this.#listen(key, { host: '127.0.0.1', port }, socket => void serveName(socket, key, this.#parts.resolver, { isAtPort: true }))
    await Promise.all([...this.#listeners.values()].map(each => each.firstAttempt()))
  }

  close(): void {
    for (const listener of this.#listeners.values()) listener.close()
  }

  #listen(name: string, { host, port }: HostPort, serve: (socket: ClientSocket) => void): void {
    if (this.#listeners.has(name)) return
    const { logger, sockets, outbound } = this.#parts
    const onConnection = (socket: ClientSocket) => {
      outbound.track(socket)
      serve(socket)
    }
    const purpose = `the port of ${name}`
    this.#listeners.set(name, new Listener({ at: { address: host, port }, purpose, logger, sockets, plain: 'raw', onConnection }))
  }

  #listenAsProxy({ host, port }: HostPort): void {
    const { formerProxies = new Map([['http proxy', readFormerProxy(process.env, ['http_proxy', 'HTTP_PROXY'])]]) } = this.#options
    for (const [name, former] of formerProxies) {
      const isThis = former?.server?.port === port && isLoopbackHost(former.server.host)
      this.#listen(name, { host, port: name === 'http proxy' ? port : 0 }, socket =>
        this.#serveProxyClient(socket, isThis ? undefined : former),
      )
    }
  }

  #serveProxyClient(socket: ClientSocket, former: FormerProxy | undefined): void {
    const { resolver, outbound, outside } = this.#parts
    outbound.track(
      socket,
      serveHttp1(
        socket,
        new ProxyRequests(socket, resolver, outside, former, this.#options.formerProxies !== undefined),
        defaultHttp1Limits,
      ),
    )
  }
}

/** Passes a connection to the upstream that `key` names. If the name cannot be resolved, the connection is reset. */
export async function serveName(socket: ClientSocket, key: string, resolver: NameResolver, { isAtPort = false } = {}): Promise<void> {
  const found = resolver.find(key) ?? (await resolver.resolve(key))
  if (!('reason' in found)) return found.adopt(socket, isAtPort ? undefined : key)
  resolver.logRefusal(key, found, socket)
  resetWhenHeard(toNodeSocket(socket))
}
