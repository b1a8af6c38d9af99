/**
 * Chooses the endpoints of one upstream and opens connections to them. If an endpoint cannot be reached, the next one is tried; nothing was sent by
 * then, so that is always safe.
 */
import type { DialFailure, Dialed } from '../../lib/dial/connect.ts'
import type { CpuBudget } from '../io/cpu-budget.ts'
import type { Logger } from '../../lib/log.ts'
import { isIdleAfter } from '../link/health.ts'
import { linkLimits } from '../link/timing.ts'
import { DateWarning } from './date-warning.ts'
import type { Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { TLSSocket } from 'node:tls'
import type { ByteStream } from '../io/byte-stream.ts'
import { isHttp2 } from '../../mesh/config/protocol.ts'
import { addressOf, isBehindGateways, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import { dialTls, serverIdentity, serverRoots, type TlsTarget } from './dial.ts'
import type { ConnectFailure } from '../http1/request-handler.ts'
import type { ProxyMetrics } from '../telemetry/metrics.ts'
import type { ProofChannel } from '../io/proof-channel.ts'
import { MuxStream } from '../mux/stream.ts'
import { readBundle } from '../identity/peer-identity.ts'
import { renewCertificates } from '../identity/renewal.ts'
import type { Opened } from './pool-roles.ts'
import { isthmusHttp2 } from '../http2/alpn.ts'
import {
  muxProtocol,
  ownProtocols,
  plainTcpProtocol,
  tcpMuxProtocol,
  tcpProtocols,
  type ClientContexts,
  type ProxyIdentity,
} from '../identity/tls.ts'
import { headStartMs, raceDials } from '../../lib/dial/race.ts'
import { measureGateways, UpstreamGateways } from './upstream-gateways.ts'
import { unreachedCause, type FailedDial } from './unreached-cause.ts'
import type { Cause } from '../telemetry/request-record.ts'
import { instanceProtocol } from '../../wire/peering/instance-protocol.ts'
import { subsetProtocol } from '../../wire/peering/subset-protocol.ts'
import { isAtLimit } from '../io/limit-alert.ts'
import { overflow, type UpstreamLimits } from './upstream-limits.ts'
import { probeLimits } from './probes.ts'

/** Most endpoints that are tried for one connection, and how many of those attempts may time out. */
const maxAttempts = 8
const maxTimeouts = 3
/** Most instances of a peer that are tried for one connection, before its gateway chooses. */
const maxInstances = 3
const noneTried: ReadonlySet<string> = new Set()
/** A gateway and its callers learn of its new address at slightly different times. Refused dials are repeated for this long, once per outage. */
export const gatewayMove = { graceMs: 600, retryMs: 200 }

const noEndpoint: ConnectFailure = { reset: 'no healthy upstream', status: 503, body: 'no healthy upstream' }
/** The failure when connecting to each of the endpoints has timed out repeatedly. */
const allTimedOut: ConnectFailure = { reset: 'connection timeout' }
/**
 * After a server turns out not to support multiplexing, TCP connections to it are not multiplexed for this time. Behind gateways this
 * applies to all servers of the upstream, because otherwise the servers that do multiplex would get all connections.
 */
const plainTcpMs = 60_000
/** A server that terminates mTLS by itself may fail the handshake with this error if it knows none of the offered ALPN protocols. */
const noCommonProtocol = 'ERR_SSL_TLSV1_ALERT_NO_APPLICATION_PROTOCOL'

/** Opens the connections to a service outside the mesh, in place of mTLS. */
export interface OutsideDialer {
  /** Identifies the dialer's settings. Connections that were opened with another key are replaced at the next update. */
  readonly key: string
  dial(endpoint: Endpoint, timeoutMs: number): Promise<Dialed<Socket>>
}

export interface DialerParts {
  outside?: OutsideDialer
  cpuBudget?: CpuBudget | undefined
  /** Charges each connection to the buffer budget of its peer. */
  partners?: { charge(peer: string, socket: Socket): void } | undefined
  contexts: ClientContexts
  metrics: ProxyMetrics
  logger: Logger | undefined
}

interface DialerOwner {
  limits: Pick<UpstreamLimits, 'outlier' | 'instances' | 'reached'>
  isQuiet(): boolean
  awaitReturn(): Promise<boolean>
  failed(endpoint: Endpoint, timedOut: boolean, detail: string): void
  /** Called instead of `failed` if a gateway has accepted the connection, while the proxy chooses among the instances behind it. */
  failedBehindGateway(endpoint: Endpoint, failure: DialFailure): void
  /** Called instead of both if a sidecar or a gateway has refused the connection at a limit. */
  refused(endpoint: Endpoint, failure: DialFailure): void
  /** Takes over a connection that lost a race. */
  surplus(late: { ok: true; stream: Socket; endpoint: Endpoint; target: TlsTarget }): void
}

export class UpstreamDialer {
  target!: TlsTarget
  /** Identifies the current TLS settings. Connections that were opened with another key have to be replaced. */
  key!: string
  gateways: UpstreamGateways | undefined
  readonly cpuBudget: CpuBudget | undefined
  readonly #owner: DialerOwner
  readonly #partners: DialerParts['partners']
  readonly #contexts: ClientContexts
  readonly #outside: OutsideDialer | undefined
  readonly #dateWarning: DateWarning
  readonly #dials: { ok: { count: number }; failed: { count: number }; identity: { count: number } }
  readonly #logger: Logger | undefined
  #plan!: UpstreamPlan
  #identity!: ProxyIdentity
  #dialedAtMs = -Infinity
  #refusedSinceMs: number | undefined
  #plainTcpUntilMs = 0
  /** For each endpoint that is not a gateway, the time until which its TCP connections are not multiplexed. */
  readonly #plainEndpoints = new WeakMap<Endpoint, number>()
  #failedDial: FailedDial | undefined
  #cause: Cause | undefined
  #hasPicked = false
  #pickedAtMs = performance.now()

  constructor(plan: UpstreamPlan, identity: ProxyIdentity, parts: DialerParts, owner: DialerOwner) {
    const { contexts, metrics, logger, outside, cpuBudget } = parts
    const { name } = plan
    this.#owner = owner
    this.#partners = parts.partners
    this.#outside = outside
    this.cpuBudget = cpuBudget
    this.#contexts = contexts
    this.#logger = logger
    this.#dateWarning = new DateWarning(logger)
    this.#dials = {
      ok: metrics.dials(name, 'ok'),
      failed: metrics.dials(name, 'failed'),
      identity: metrics.dials(name, 'refused-identity'),
    }
    this.update(plan, identity)
  }

  /** The owner's limits must already have the plan. */
  update(plan: UpstreamPlan, identity: ProxyIdentity): void {
    const { key, context } = this.#contexts.get(identity, plan.rootPems)
    const { sni, subset = '' } = plan.resource
    this.#identity = identity
    this.target = {
      sni,
      trustDomain: plan.trustDomain,
      spiffeIds: plan.spiffeIds,
      roots: readBundle(plan.rootPems),
      context,
      isOfPeer: isBehindGateways(plan.resource),
      leavesCluster: plan.resource.peer !== '' && plan.behind === undefined,
    }
    this.key = this.#outside?.key ?? `${key}/${sni}/${subset}`
    if (plan === this.#plan) return
    this.#plan = plan
    this.#cause = undefined
    this.gateways = isBehindGateways(plan.resource) ? new UpstreamGateways(plan, this.#owner.limits.instances, this.gateways) : undefined
  }

  /** The reason why a request got no connection, derived from the plan and the last failed dial. */
  get unreachedCause(): Cause {
    return (this.#cause ??= unreachedCause(this.#plan, this.#failedDial))
  }

  /** True if the current plan accepts the server of this stream. */
  accepts(stream: ByteStream | Socket, target = this.target): boolean {
    const socket = stream instanceof MuxStream ? stream.session.socket : stream
    return this.#outside !== undefined || !(socket instanceof TLSSocket) || serverIdentity(socket, target) !== undefined
  }

  /** True if the current roots verify the server of this stream, whichever service it is. */
  trusts(stream: ByteStream | Socket): boolean {
    return this.accepts(stream, { ...this.target, spiffeIds: { has: () => true } })
  }

  /** Keeps the session of a new connection open while both ends renew their certificates. */
  allowRenewal(socket: Socket, connection: { session: { proofs: ProofChannel }; drain(): void }): void {
    if (!(socket instanceof TLSSocket) || this.#outside || !ownProtocols.includes(alpnOf(socket))) return
    const tlsPeer = serverIdentity(socket, this.target)
    if (tlsPeer === undefined) return void socket.destroy()
    renewCertificates(socket, connection.session.proofs, {
      role: 'client',
      tlsPeer,
      own: () => this.#identity,
      rootsOf: (_, trustDomain) => serverRoots(trustDomain, this.target),
      refusalOf: ({ uri }) => (this.target.spiffeIds.has(uri) ? undefined : 'the upstream no longer accepts its SPIFFE ID'),
      drain: () => connection.drain(),
      warn: text => this.#logger?.warn({ upstream: this.#plan.name }, text),
    })
  }

  multiplexesTcp(endpoint?: Endpoint): boolean {
    const { protocol, tcpMultiplexing } = this.#plan.resource
    if (protocol !== 'tcp' || tcpMultiplexing === false || this.#outside !== undefined) return false
    return performance.now() >= ((endpoint && this.#plainEndpoints.get(endpoint)) ?? this.#plainTcpUntilMs)
  }

  /** Returns the ALPN protocols to offer. HTTP/1.1 requests share multiplexed sessions if the server is an isthmus proxy. */
  #alpnFor(endpoint: Endpoint): readonly string[] {
    const { protocol, peer, subset } = this.#plan.resource
    if (this.multiplexesTcp(endpoint)) return tcpProtocols
    const asked = peer && subset ? [subsetProtocol(subset)] : []
    return protocol === 'http' ? [muxProtocol, 'http/1.1', ...asked] : isHttp2(protocol) ? [isthmusHttp2, 'h2', ...asked] : []
  }

  pick(tried: ReadonlySet<string>, hash: number | undefined): Endpoint | undefined {
    this.#hasPicked = true
    const instance = this.#pickInstance(tried, hash)
    // A gateway that was tried may be the only way to another instance.
    return this.#pickEndpoint(tried, hash, instance) ?? (instance && tried.size > 0 ? this.routeTo(instance) : undefined)
  }

  /** Returns the endpoint that leads to an instance of a peer. This does not count as use of the upstream. */
  routeTo(instance: Endpoint): Endpoint | undefined {
    return this.#pickEndpoint(noneTried, undefined, instance)
  }

  /** Returns undefined if the gateway chooses. It does so for a TCP connection that needs a handshake of its own, unless that has a hash. */
  #pickInstance(tried: ReadonlySet<string>, hash: number | undefined): Endpoint | undefined {
    const { instances } = this.#owner.limits
    const { protocol, connectTimeoutMs } = this.#plan.resource
    if (instances === undefined || (protocol === 'tcp' && hash === undefined && !this.multiplexesTcp())) return undefined
    return instances.pick(tried, connectTimeoutMs, hash)
  }

  #pickEndpoint(tried: ReadonlySet<string>, hash: number | undefined, instance: Endpoint | undefined): Endpoint | undefined {
    const { outlier, instances } = this.#owner.limits
    const { picker } = this.gateways ?? this.#plan
    const { connectTimeoutMs } = this.#plan.resource
    if (instance === undefined || instances === undefined) return outlier.pick(picker, tried, connectTimeoutMs, hash)
    const gatewayHash = instances.hashOf(instance)
    const gateway = outlier.pick(picker, tried, connectTimeoutMs, gatewayHash)
    return gateway && instances.through(gateway, instance)
  }

  /** Records the time of recent calls, so that they need not read the clock. Call it periodically. */
  sampleUse(): void {
    if (this.#hasPicked) this.#pickedAtMs = performance.now()
    this.#hasPicked = false
  }

  /** True if no call has picked an endpoint for a while. */
  isIdle(): boolean {
    this.sampleUse()
    return performance.now() - this.#pickedAtMs >= probeLimits.idleMs
  }

  /**
   * Tries up to `maxAttempts` endpoints. Gateways are raced, unless a hash ties the caller to one. If `first` leads to a chosen instance,
   * the other gateways are asked for the same one, and then up to `instancesLeft` others are tried. The failure is `overflow` if any
   * endpoint was at a limit, because the upstream is then not down.
   */
  async dial(first: Endpoint | undefined, hash: number | undefined, instancesLeft = maxInstances - 1): Promise<Opened<Socket>> {
    const tried = new Set<string>()
    const instance = first?.keyed?.instance
    const distances = hash === undefined || instance ? this.gateways?.distances : undefined
    const refusing: Endpoint[] = []
    let [attempts, timeouts] = [0, 0]
    let failure: DialFailure | undefined
    let isLimited = false
    const won = await raceDials({
      next: () => {
        if (++attempts > maxAttempts || timeouts >= maxTimeouts) return undefined
        return attempts === 1 && first ? first : this.#pickEndpoint(tried, hash, instance)
      },
      dial: async endpoint => {
        tried.add(addressOf(endpoint))
        const target = this.target
        const dialled = await this.reach(endpoint, target)
        if (!dialled.ok) {
          failure = dialled
          if (isAtLimit(dialled)) isLimited = true
          else if (dialled.reason === 'timeout') timeouts += 1
          else if (instance && dialled.wasConnected) refusing.push(endpoint)
          return undefined
        }
        // If the plan has changed meanwhile, the server may no longer be accepted.
        if (target === this.target || this.accepts(dialled.stream)) return { ...dialled, endpoint, target }
        dialled.stream.destroy()
        // A gateway may lead the next connection to another server.
        tried.delete(addressOf(endpoint))
        return undefined
      },
      headStartMs: endpoint => distances && headStartMs(distances.rttOf(endpoint), 3),
      overtaken: endpoint => distances?.overtaken(endpoint),
      surplus: late => this.#owner.surplus(late),
    })
    if (won) {
      // The instance works, so the fault lies with the gateways that did not reach it.
      for (const endpoint of refusing) this.#owner.failed(endpoint, false, 'it does not reach an instance that another gateway reaches')
      return won
    }
    const { outlier } = this.#owner.limits
    if (instance && (isLimited || (failure?.wasConnected && (failure.reason !== 'timeout' || outlier.reaches(this.#plan.endpoints))))) {
      const next = hash !== undefined && instancesLeft > 0 ? this.pick(new Set([addressOf(instance)]), hash) : undefined
      const opened = await this.dial(next, hash, instancesLeft - 1)
      if (opened.ok || !isLimited) return opened
    }
    if (isLimited) return { ok: false, failure: overflow }
    if (this.#mayBeMoving(failure)) return delay(gatewayMove.retryMs).then(() => this.dial(instance && this.routeTo(instance), hash))
    const hasTriedNone = attempts === 1
    if (hasTriedNone && (await this.#owner.awaitReturn())) return this.dial(undefined, hash)
    return { ok: false, failure: failure ? { reset: failure.reset } : this.noEndpoint }
  }

  /** True if this cluster's gateway has only just begun to refuse connections. */
  #mayBeMoving(failure: DialFailure | undefined): boolean {
    if (this.#plan.behind === undefined || failure?.cause !== 'ECONNREFUSED') return false
    this.#refusedSinceMs ??= performance.now()
    return performance.now() - this.#refusedSinceMs < gatewayMove.graceMs
  }

  async connect(endpoint: Endpoint, target: TlsTarget): Promise<Dialed<Socket>> {
    if (this.#outside) return this.#outside.dial(endpoint, this.#plan.resource.connectTimeoutMs)
    const alpn = this.#alpnFor(endpoint)
    const { connectTimeoutMs } = this.#plan.resource
    // After a quiet time, the local gateway may have to wait for a new reverse session. Further attempts do not wait again.
    const mayWait = this.#plan.isReverse && this.#owner.isQuiet() && isIdleAfter(performance.now() - this.#dialedAtMs)
    const dialled = await dialTls(
      endpoint,
      target,
      withInstance(alpn, endpoint),
      Math.max(connectTimeoutMs, mayWait ? linkLimits.redialWaitMs : 0),
    )
    this.#dialedAtMs = performance.now()
    if (dialled.ok) {
      this.cpuBudget?.add(dialled.stream)
      this.#partners?.charge(this.#plan.resource.peer, dialled.stream)
    } else if (dialled.dateFault) this.#dateWarning.warn(this.#plan, addressOf(endpoint), dialled.dateFault)
    if (alpn === tcpProtocols && (dialled.ok ? alpnOf(dialled.stream) !== tcpMuxProtocol : dialled.cause === noCommonProtocol)) {
      const untilMs = performance.now() + plainTcpMs
      if (this.gateways) this.#plainTcpUntilMs = untilMs
      else this.#plainEndpoints.set(endpoint, untilMs)
      if (!dialled.ok) return this.connect(endpoint, target)
    }
    if (!dialled.ok || this.gateways === undefined) return dialled
    // Multiplexed and HTTP/2 connections measure their RTT with pings, so only the others need the measurements below.
    if (isHttp2(this.#plan.resource.protocol) || [muxProtocol, tcpMuxProtocol].includes(alpnOf(dialled.stream))) return dialled
    this.gateways.measured(endpoint, dialled.connectMs ?? 0)
    measureGateways(this.gateways.distances, this.#plan.endpoints, target.leavesCluster === true, connectTimeoutMs)
    return dialled
  }

  /** Tries one endpoint, and records whether it could be reached. */
  async reach(endpoint: Endpoint, target: TlsTarget): Promise<Dialed<Socket>> {
    const dialled = await this.connect(endpoint, target)
    if (dialled.ok) {
      this.reached(endpoint, dialled.stream)
      return dialled
    }
    this.#dials[dialled.reason === 'identity' ? 'identity' : 'failed'].count += 1
    if (isAtLimit(dialled)) {
      this.#owner.refused(endpoint, dialled)
      return dialled
    }
    this.#failedDial = { endpoint, failure: dialled }
    this.#cause = undefined
    if (this.#owner.limits.instances && dialled.wasConnected) this.#owner.failedBehindGateway(endpoint, dialled)
    else this.#owner.failed(endpoint, dialled.reason === 'timeout', dialled.cause ?? dialled.reason)
    return dialled
  }

  get noEndpoint(): ConnectFailure {
    return this.#plan.picker.size > 0 ? allTimedOut : noEndpoint
  }

  /** Counts a stream of a TCP session as a dial in the metrics. The session itself is not counted. */
  countStream(): void {
    this.#dials.ok.count += 1
  }

  reached(endpoint: Endpoint, socket: Socket): void {
    this.#refusedSinceMs = undefined
    if (alpnOf(socket) !== tcpMuxProtocol) this.#dials.ok.count += 1
    this.#owner.limits.reached(endpoint)
  }
}

/** Adds the key of a chosen instance to the offered protocols. A server must not select the key, so another protocol always precedes it. */
function withInstance(alpn: readonly string[], { keyed }: Endpoint): readonly string[] {
  return keyed ? [...(alpn.length > 0 ? alpn : [plainTcpProtocol]), instanceProtocol(keyed.instance.id)] : alpn
}

export function alpnOf(socket: Socket): string {
  return (socket instanceof TLSSocket && socket.alpnProtocol) || ''
}
