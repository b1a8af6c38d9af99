/**
 * Opens outgoing TCP connections: resolves the host, races its addresses, and tries those that failed recently last. A connection to another cluster may
 * use the egress proxy. HTTPS_PROXY is often set for other programs, so a direct connection is preferred wherever it works.
 */
import { once } from 'node:events'
import { connect, isIP, type Socket, type TcpNetConnectOpts } from 'node:net'
import { abortAfter, inTime } from '../time/abort.ts'
import { hostPort, splitHostPort } from '../net/address.ts'
import { systemClock, type Clock } from '../clock.ts'
import { unrefInApp } from '../net/unref-sockets.ts'
import { keepAlive } from './keep-alive.ts'
import { readProxySettings, type ProxySettings } from './proxy-settings.ts'
import { openTunnel, proxyName, type ProxyError } from './proxy-tunnel.ts'
import { race, type Attempt, type Connected } from './race.ts'
import { RecentMap } from '../collections/recent-map.ts'
import { peerResolver, systemResolver, type CachingResolver } from './resolver.ts'

export const dialLimits = {
  /** Head start of an address over the next one (RFC 8305 8). */
  attemptDelayMs: 250,
  /** How long an address that failed is tried last. */
  deadMs: 300_000,
  /** Head start of the preferred route (direct, or through the egress proxy) over the other route. It is longer than a WAN round trip. */
  routeDelayMs: 1000,
  /** While the proxy is in use, a direct connection is probed at most this often. */
  probeEveryMs: 10_000,
  probeMs: 5000,
  /** How long a 4xx of the proxy is cached, so that redials do not flood it with failed logins. */
  refusalMs: 5000,
} as const

export interface DialTarget {
  host: string
  port: number
  /** The address is a peer's or an identity provider's, so the egress proxy applies. */
  leavesCluster?: boolean | undefined
  /** Nothing verifies who responds, so the host's addresses are cached more briefly, and not beyond a failure. */
  isUnauthenticated?: boolean | undefined
  socketOptions?: Pick<TcpNetConnectOpts, 'allowHalfOpen' | 'noDelay'>
  /** Gets the socket of each attempt before it is connected. */
  onSocket?: ((socket: Socket) => void) | undefined
  /** Gets the latest reason why the proxy has not connected, to be reported if the dial fails or is aborted. */
  onProxyProblem?: (text: string) => void
}

/** The routing state of a target to which the egress proxy applies. */
interface Route {
  lastUsed?: 'direct' | 'proxy'
  probedMs: number
  refusal?: { error: ProxyError; untilMs: number }
}

export class Dialer {
  readonly #clock: Clock
  readonly #resolver: CachingResolver | undefined
  readonly #proxy: ProxySettings | undefined
  /** The time until which a failed address is tried last, by `address:port`. */
  readonly #deadUntilMs = new RecentMap<number>()
  readonly #routes = new RecentMap<Route>()
  /** The address and the name of each server that has both, in the order of dialing, by `address:port`. */
  readonly #aliases = new Map<string, string[]>()

  constructor(env: NodeJS.ProcessEnv, resolver?: CachingResolver, clock = systemClock) {
    this.#proxy = readProxySettings(env)
    this.#resolver = resolver
    this.#clock = clock
  }

  /** Also dials `name` whenever `address` (host:port) does not respond. The name may be anyone's, so callers must verify the server. */
  addAlias(address: string, name: string): void {
    this.#aliases.set(address, [splitHostPort(address)!.host, name])
  }

  /** Call it when another server than the expected one has responded at `reached`. The address or alias that led there is dialed last. */
  reportWrongServer(host: string, port: number, reached: string | undefined): void {
    const hosts = this.#aliases.get(hostPort(host, port))
    if (hosts && (hosts[0] === host) === (reached === host)) hosts.reverse()
  }

  /** True if there is nothing to resolve or race, so that a hot path can call `net.connect` itself. */
  isSingleAttempt(host: string, port: number, leavesCluster?: boolean): boolean {
    if (this.#aliases.size > 0 && this.#aliases.has(hostPort(host, port))) return false
    return isIP(host) !== 0 && this.#proxyFor(host, port, leavesCluster) === undefined
  }

  /**
   * Opens a connection. Rejects as soon as `signal` is aborted; an abort after that has no effect. The socket has keep-alive and an error
   * listener.
   */
  connect(target: DialTarget, signal: AbortSignal): Promise<Connected> {
    const proxy = this.#proxyFor(target.host, target.port, target.leavesCluster)
    const attempts: Attempt[] = proxy ? this.#egressAttempts(target, proxy) : this.#directAttempts(target)
    return race(attempts, dialLimits.routeDelayMs, this.#clock, signal)
  }

  #proxyFor(host: string, port: number, leavesCluster = false): ProxySettings | undefined {
    return leavesCluster && this.#proxy?.bypasses(host, port) === false ? this.#proxy : undefined
  }

  #directAttempts(target: DialTarget): Attempt[] {
    const hosts = this.#aliases.get(hostPort(target.host, target.port)) ?? [target.host]
    return hosts.map(host => {
      const attempt: Attempt = signal => this.#direct({ ...target, host }, signal)
      // A slow lookup of the alias must not delay the retries at the address.
      return host === target.host ? attempt : signal => this.#briefly(attempt, signal)
    })
  }

  #egressAttempts(target: DialTarget, proxy: ProxySettings): Attempt[] {
    const key = hostPort(target.host, target.port)
    const route: Route = this.#routes.get(key) ?? { probedMs: -Infinity }
    this.#routes.set(key, route)
    const tunnel: Attempt = signal => this.#tunnel(target, proxy, route, signal)
    const direct: Attempt = async signal => {
      const connected = await this.#direct(target, signal)
      route.lastUsed = 'direct'
      route.probedMs = -Infinity
      return connected
    }
    if (proxy.isRequired) return [tunnel]
    if (route.lastUsed === undefined) return [direct, tunnel]
    if (route.lastUsed === 'direct') return [direct, signal => this.#briefly(tunnel, signal)]
    if (this.#clock.monotonicMs() - route.probedMs >= dialLimits.probeEveryMs) {
      route.probedMs = this.#clock.monotonicMs()
      discard(direct(AbortSignal.timeout(dialLimits.probeMs)))
    }
    return [tunnel, signal => this.#briefly(direct, signal)]
  }

  /**
   * Tries the fallback route, but only for `routeDelayMs`. When its usual route fails, a target is probably down, so the other route must
   * not hold up failover. A late success still sets the route of the next dial.
   */
  async #briefly(attempt: Attempt, signal: AbortSignal): Promise<Connected> {
    const pending = attempt(abortAfter(signal, dialLimits.probeMs))
    try {
      return await inTime(this.#clock, dialLimits.routeDelayMs, pending, () => new Error('timed out'))
    } catch (error) {
      discard(pending)
      throw error
    }
  }

  async #tunnel(target: DialTarget, proxy: ProxySettings, route: Route, signal: AbortSignal): Promise<Connected> {
    const { refusal, lastUsed } = route
    try {
      if (refusal && this.#clock.monotonicMs() < refusal.untilMs) throw refusal.error
      target.onProxyProblem?.(`${proxyName(proxy)} has not responded: check that it runs and can reach the peer`)
      const connected = await openTunnel(
        proxy,
        target,
        ({ host, port }) => this.connect({ ...target, host, port, leavesCluster: false }, signal),
        signal,
      )
      // Prefer the proxy from now on, unless a direct connection has succeeded meanwhile.
      if (route.lastUsed === lastUsed) route.lastUsed = 'proxy'
      return connected
    } catch (thrown) {
      const error = thrown as ProxyError
      if (error.code === 'EACCES' && error !== refusal?.error)
        route.refusal = { error, untilMs: this.#clock.monotonicMs() + dialLimits.refusalMs }
      if (!signal.aborted) target.onProxyProblem?.(error.message)
      throw error
    }
  }

  async #direct(target: DialTarget, signal: AbortSignal): Promise<Connected> {
    const host = target.host || 'localhost'
    const resolver = this.#resolver ?? (target.leavesCluster ? peerResolver : systemResolver)
    const known = await (target.isUnauthenticated ? resolver.recheck(host) : resolver.resolve(host))
    const moved: Attempt = async each => {
      const added = (await resolver.recheck(host)).filter(address => !known.includes(address))
      if (added.length === 0) throw new Error(`${host} has no other address`)
      return race(this.#addressAttempts(added, target), dialLimits.attemptDelayMs, this.#clock, each)
    }
    const connected = race([...this.#addressAttempts(known, target), moved], dialLimits.attemptDelayMs, this.#clock, signal)
    if (target.isUnauthenticated) connected.catch(() => resolver.forget(host))
    return connected
  }

  #addressAttempts(addresses: readonly string[], target: DialTarget): Attempt[] {
    const nowMs = this.#clock.monotonicMs()
    const rank = (address: string) => Math.max(nowMs, this.#deadUntilMs.get(hostPort(address, target.port)) ?? 0)
    return addresses.toSorted((a, b) => rank(a) - rank(b)).map(address => signal => this.#attempt(address, target, signal))
  }

  async #attempt(host: string, { port, socketOptions, onSocket }: DialTarget, signal: AbortSignal): Promise<Connected> {
    const startedMs = performance.now()
    const socket = unrefInApp(connect({ noDelay: true, ...socketOptions, host, port })).on('error', () => {})
    onSocket?.(socket)
    try {
      await once(socket, 'connect', { signal })
    } catch (error) {
      socket.destroy()
      // An address that lost a race is also marked as failed, because an address that drops packets fails in no other way.
      this.#deadUntilMs.set(hostPort(host, port), this.#clock.monotonicMs() + dialLimits.deadMs)
      throw error
    }
    this.#deadUntilMs.delete(hostPort(host, port))
    keepAlive(socket, true)
    return { socket, connectMs: performance.now() - startedMs }
  }
}

function discard(pending: Promise<Connected>): void {
  pending.then(({ socket }) => socket.destroy()).catch(() => {})
}

export const dialer = new Dialer(process.env)
