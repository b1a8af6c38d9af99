/** Handles the requests of one connection to the HTTP proxy port. Each is routed by its own host, because clients send all hosts over one connection. */
import { toNodeSocket, type ClientSocket } from '../sockets/client-socket.ts'
import { splitHostPort, type HostPort } from '../../lib/net/address.ts'
import { keyAtPort } from '../../mesh/plan/named-ports.ts'
import { parseMeshName } from '../../mesh/plan/mesh-names.ts'
import { names, type NameRefusal, type Self } from '../../mesh/snapshot/snapshot.ts'
import { validHost, type RequestHead, type ResponseHead } from '../http1/head.ts'
import { defaultHttp1Limits } from '../http1/limits.ts'
import { localReply } from '../http1/writer.ts'
import type { Opened, Outcome, Refused, RequestHandler } from '../http1/request-handler.ts'
import type { ClientHandler, UpstreamPort } from '../outbound/outbound.ts'
import { openTunnel } from '../sockets/tunnel.ts'
import { tooMany } from '../upstream/upstream-limits.ts'
import { dialledVirtualAddress } from './dialled-address.ts'
import type { NameResolver } from './name-resolver.ts'
import { established, passConnection, passRequests, passTlsRequests, type FormerProxy } from './pass-through.ts'
import type { RevocableSockets } from './revocable-sockets.ts'

/** Most destinations for which one client connection keeps a handler and its upstream connection. */
const maxHandlers = 16
const notForProxy = refusedWith(400, 'this is an HTTP proxy: set http_proxy to its address, and request an http:// URL or use CONNECT')

function refusedWith(status: number, text: string): Refused {
  return { ok: false, status, body: `isthmus: ${text}\n`, text, reason: 'no-route' }
}

/** The response for a name that cannot be resolved. It is never 404, which the app would mistake for a response of the service. */
function refusedName({ reason, text }: NameRefusal): Refused {
  return refusedWith(reason === 'unavailable' ? 503 : 502, text)
}

/** Returns the resolver key for a host name; undefined for a host outside the mesh. */
export function keyOfHost(host: string, resolver: NameResolver): string | undefined {
  const name = parseMeshName(host, resolver.self)
  return name && names.of(name)
}

/**
 * Like `keyOfHost`, and also for a virtual address. Every such address has a key, so one without a service is refused and not forwarded.
 * A port that the name does not list gets a refusal.
 */
function keyOfDestination({ host, port }: HostPort, resolver: NameResolver): string | NameRefusal | undefined {
  const key = dialledVirtualAddress(host) ?? keyOfHost(host, resolver)
  return key === undefined ? undefined : keyAtPort(key, port, resolver.self)
}

function refusedOutside({ host }: HostPort, { self }: NameResolver): Refused | undefined {
  if (!self?.meshDestinationsOnly) return undefined
  return refusedWith(403, `${host} is outside the mesh, and the mesh config entry sets MeshDestinationsOnly`)
}

/** Scheme of the request target. Empty for a request in origin-form. */
type Scheme = '' | 'http' | 'https'

function schemeOf(target: string): Scheme {
  return /^http:/i.test(target) ? 'http' : /^https:/i.test(target) ? 'https' : ''
}

export class ProxyRequests implements RequestHandler {
  readonly #socket: ClientSocket
  readonly #resolver: NameResolver
  readonly #outside: RevocableSockets
  readonly #formerProxy: FormerProxy | undefined
  readonly #isHidden: boolean
  readonly #handlers = new Map<UpstreamPort | string, ClientHandler>()
  /** The parsed destination of the last request, cached so that the next request to the same host parses nothing. */
  #authority = ''
  #scheme: Scheme = ''
  #self: Self | undefined
  #address: HostPort | undefined
  #key: string | undefined
  #unlistedPort: NameRefusal | undefined
  #resolved: UpstreamPort | NameRefusal | undefined
  #current: RequestHandler | undefined
  /** Ends the current request's use of its peer's connection limit. */
  #release: (() => void) | undefined

  /** `isHidden` is true if `isthmus run` has configured this HTTP proxy for the app, so the client does not know that it uses a proxy. */
  constructor(
    socket: ClientSocket,
    resolver: NameResolver,
    outside: RevocableSockets,
    formerProxy: FormerProxy | undefined,
    isHidden: boolean,
  ) {
    this.#isHidden = isHidden
    this.#socket = socket
    this.#resolver = resolver
    this.#outside = outside
    this.#formerProxy = formerProxy
    socket.once('close', () => {
      this.#releaseLimit()
      this.#closeHandlers()
    })
  }

  prepare({ host, received }: RequestHead): Promise<unknown> | undefined {
    const scheme = schemeOf(received.target)
    // Also parse the host again after a new plan, which may have other imported hosts.
    if (host !== this.#authority || scheme !== this.#scheme || this.#resolver.self !== this.#self) {
      this.#self = this.#resolver.self
      this.#authority = host
      this.#scheme = scheme
      this.#address = splitHostPort(host) ?? splitHostPort(`${host}:${scheme === 'https' ? 443 : 80}`)
      const found = this.#address && keyOfDestination(this.#address, this.#resolver)
      this.#key = typeof found === 'object' ? this.#address!.host : found
      this.#unlistedPort = typeof found === 'object' ? found : undefined
    }
    const key = this.#key ?? (this.#address && this.#resolver.capturedKey(this.#address))
    if (key === undefined || (this.#resolved ??= this.#unlistedPort ?? this.#resolver.find(key))) return undefined
    return this.#resolver.resolve(key).then(found => (this.#resolved = found))
  }

  open(head: RequestHead, startedMs: number): Opened | Refused {
    const resolved = this.#resolved
    this.#resolved = this.#current = undefined
    const [address, scheme] = [this.#address, this.#scheme]
    // Accept an origin-form target (a bare path) only for mesh names. A web page can send such a request to a loopback port, under any host
    // name whose DNS it controls.
    if (address === undefined || (scheme === '' && !parseMeshName(address.host))) return notForProxy
    if (resolved === undefined) return this.#pass(address, head, startedMs)
    if ('reason' in resolved) {
      const refused = refusedName(resolved)
      this.#resolver.recorded(this.#key ?? '', this.#socket).refused('no-route', resolved.text, { head, status: refused.status })
      return refused
    }
    if ((this.#release ??= resolved.admit()) === undefined) {
      this.#resolver.recorded(this.#key ?? '', this.#socket).refused('connection-refused', 'limit', { head, status: tooMany.status })
      return tooMany
    }
    if (scheme === 'https' && resolved.protocol === 'tcp') {
      const refused = resolved.refusal()
      if (refused) return refused
      const origin = `${resolved.name} ${head.host}`
      this.#current = this.#handlers.get(origin) ?? this.#keep(origin, passTlsRequests(address, resolved))
      // An https URL must not leave the mesh in plain text, as it could at the terminating gateway of a Destination.
    } else if (scheme === 'https' && this.#key === undefined) return notForProxy
    else this.#current = this.#handlers.get(resolved) ?? this.#keep(resolved, resolved.http1(this.#socket))
    return this.#current.open(head, startedMs)
  }

  editResponse(head: ResponseHead): void {
    this.#current?.editResponse?.(head)
  }

  finished(outcome: Outcome): void {
    this.#releaseLimit()
    this.#current?.finished(outcome)
  }

  internalError(error: unknown): void {
    this.#current?.internalError?.(error)
  }

  tunnel(authority: string, head: string): void {
    this.#closeHandlers()
    const to = validHost(authority) ? splitHostPort(authority) : undefined
    if (to) void this.#connect(to, head)
    else refuse(this.#socket, refusedWith(400, 'malformed request: send CONNECT HOST:PORT HTTP/1.1'))
  }

  async #connect(to: HostPort, head: string): Promise<void> {
    const [socket, resolver] = [this.#socket, this.#resolver]
    const key = keyOfDestination(to, resolver) ?? resolver.capturedKey(to)
    if (key === undefined) {
      const passed = refusedOutside(to, resolver) ?? (await passConnection(to, head, this.#formerProxy))
      if (!('socket' in passed)) {
        resolver.logOutsideFailure(passed.text ?? passed.body ?? '')
        return refuse(socket, passed)
      }
      const { socket: server, response } = passed
      const client = toNodeSocket(socket)
      this.#outside.add(client)
      this.#outside.add(server)
      if (client.destroyed) return void server.destroy()
      client.write(response)
      return void openTunnel(client, server, { idleMs: Infinity, lingers: true })
    }
    if (typeof key === 'object') return this.#refuseName(to.host, key)
    const found = await resolver.resolve(key)
    if ('reason' in found) return this.#refuseName(key, found)
    const withheld = found.refusal()
    if (withheld) {
      resolver.logRefusal(key, { reason: 'not-imported', text: withheld.text ?? withheld.body }, socket)
      return refuse(socket, withheld)
    }
    socket.write(established, 'latin1')
    found.adopt(socket, key)
  }

  /** Also logs the reason, because most clients do not show the body of a response to CONNECT. */
  #refuseName(key: string, refusal: NameRefusal): void {
    this.#resolver.logRefusal(key, refusal, this.#socket)
    refuse(this.#socket, refusedName(refusal))
  }

  #pass(address: HostPort, head: RequestHead, startedMs: number): Opened | Refused {
    const refused = refusedOutside(address, this.#resolver)
    if (refused) return refused
    const origin = `${this.#scheme}://${head.host}`
    const to = { ...address, isTls: this.#scheme === 'https' }
    const report = this.#isHidden ? (failure: string) => this.#resolver.logOutsideFailure(failure) : undefined
    this.#current = this.#handlers.get(origin) ?? this.#keep(origin, passRequests(to, this.#formerProxy, this.#outside, report))
    const opened = this.#current.open(head, startedMs)
    if (this.#isHidden) this.#restoreHost(head)
    return opened
  }

  /**
   * Restores the Host header that the client sent, which the parser has replaced by the host of the URL. A Host with the port of this proxy
   * is not restored: a client sends that when it addresses the proxy by hand.
   */
  #restoreHost(head: RequestHead): void {
    const sent = /\r\nhost:([^\r\n]*)/i.exec(head.text)?.[1]?.trim()
    if (!sent || sent === head.host || splitHostPort(sent)?.port === this.#socket.localPort) return
    head.remove('host')
    head.append('host', sent)
  }

  #keep(destination: UpstreamPort | string, handler: ClientHandler): ClientHandler {
    if (this.#handlers.size >= maxHandlers) this.#closeHandlers()
    this.#handlers.set(destination, handler)
    return handler
  }

  #releaseLimit(): void {
    this.#release?.()
    this.#release = undefined
  }

  #closeHandlers(): void {
    for (const handler of this.#handlers.values()) handler.close?.()
    this.#handlers.clear()
  }
}

function refuse(socket: ClientSocket, { status = 502, body = '' }: { status?: number; body?: string }): void {
  socket.write(localReply(status, body, 'connection: close\r\n', false), 'latin1')
  socket.end()
  socket.resume()
  setTimeout(() => socket.destroy(), defaultHttp1Limits.lingerMs).unref()
}
