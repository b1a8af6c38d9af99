/**
 * Terminates TLS at a mesh gateway for one guest: a partner that calls with client certificates and has no peering stream. Each guest has
 * its own TLS context, connection pools and CPU budget. The gateway authenticates the caller, and the service's sidecar authorizes it. A
 * client that is not identified gets one HTTP response with the cause, because a failed handshake would tell it nothing.
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { logInternalError } from '../../../lib/internal-error.ts'
import { plainAddress } from '../../../lib/net/origin.ts'
import { wrappedStream } from '../../../lib/node-internals/handles.ts'
import { useSharedBuffer } from '../../../lib/node-internals/socket-reads.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { isTrustedChain } from '../../../lib/tls/certificate-chain.ts'
import { guestCallerId, parseGuestHost } from '../../../mesh/names/guest-names.ts'
import type { GatewayPlan } from '../../../mesh/plan/plan.ts'
import type { GuestResource } from '../../../mesh/snapshot/snapshot.ts'
import type { KeyPair } from '../../control/certificates.ts'
import type { Refused } from '../../http1/request-handler.ts'
import { defaultHttp2Limits } from '../../http2/limits.ts'
import { presentedChain } from '../../identity/peer-chain.ts'
import { normalizedServerName, TlsServer, type Accepted } from '../../identity/tls-server.ts'
import type { ProxyIdentity } from '../../identity/tls.ts'
import { guestXfccElement } from '../../identity/xfcc.ts'
import { notExportedToGuest } from '../../inbound/guest-denial.ts'
import { CpuBudget } from '../../io/cpu-budget.ts'
import { cutConnection, retire } from '../../io/retire.ts'
import { outsideLimits, serveAnyHttp } from '../../outbound/any-http.ts'
import { Upstreams } from '../../outbound/upstreams.ts'
import { FailureLog } from '../../telemetry/failure-log.ts'
import type { TerminatorOptions } from '../terminator.ts'
import { GuestCall, notExported, type GuestConnection, type SharedService } from './guest-call.ts'
import { GuestCredentials, type GuestIdentity, type Unidentified } from './guest-identity.ts'
import { withSharedFailovers } from '../../../mesh/plan/shared-failovers.ts'
import { routeGuard } from '../route-guard.ts'

export const guestConnectionLimits = {
  /** A client that is not identified has this long to send a request and read the refusal. */
  refusedMs: 5000,
  /** A connection is drained this long before its certificate expires, so that the client moves to a renewed one without a failed call. */
  drainBeforeExpiryMs: 30_000,
}

interface GuestCaller extends Accepted {
  /** Undefined for a client that is refused. */
  identity: GuestIdentity | undefined
  trustDomain: string
  /** The trust anchors with which its handshake began. */
  anchors: readonly string[]
}

/**
 * The parts of a plan that apply to all guests. A terminator must read nothing else from a plan, because it is updated only when these
 * parts or its own guest change.
 */
export type GuestRouting = Pick<GatewayPlan, 'self' | 'upstreams' | 'chains' | 'calledNames' | 'routable' | 'roots'>

const nobody: GuestResource = { trustDomain: '', cas: [], callers: [], exports: [] }

export class GuestTerminator {
  readonly #name: string
  readonly #options: TerminatorOptions
  readonly #tlsServer: TlsServer<GuestCaller>
  readonly #failures: FailureLog
  /** Refused clients have a separate CPU budget, so that they cannot use up the budget of the guest whose host name they dial. */
  readonly #budgets: { identified: CpuBudget; refused: CpuBudget }
  /** Created for the first identified caller. */
  #upstreams: Upstreams | undefined
  /** Cache of exported services, keyed by the service name in the host name that the guest dials. It is cleared with each update. */
  readonly #services = new Map<string, SharedService>()
  #plan: GuestRouting
  #identity: ProxyIdentity
  #guest = nobody
  #credentials = new GuestCredentials(nobody)
  #presented: KeyPair | undefined
  /** Number of open connections, including those whose handshake is in progress. */
  #connections = 0

  /** Call `update` before `accept`. */
  constructor(name: string, plan: GuestRouting, identity: ProxyIdentity, refusedBudget: CpuBudget, options: TerminatorOptions) {
    this.#name = name
    this.#options = options
    this.#plan = plan
    this.#identity = identity
    this.#failures = new FailureLog(options.logger)
    this.#budgets = { identified: new CpuBudget(), refused: refusedBudget }
    this.#tlsServer = new TlsServer<GuestCaller>({
      direction: 'gateway',
      earliestMs: options.earliestMs,
      recorder: options.recorder,
      metrics: options.metrics,
      logger: options.logger,
      alpn: offered => ['h2', 'http/1.1', 'http/1.0'].find(each => offered.includes(each)),
      authenticateAndServe: (socket, nowMs, anchors) => this.#serve(socket, nowMs, anchors),
      helloWasRead: true,
      isDraining: () => this.#plan.self.draining,
      internalError: error => logInternalError(options.logger, error, 'accepting a connection; it is closed'),
    })
  }

  get isIdle(): boolean {
    return this.#connections === 0
  }

  /**
   * Applies a new plan, leaf or guest, and closes the connections and requests that it revokes. Without a `guest`, every client is refused
   * in the same way as a client with an unknown certificate.
   */
  update(plan: GuestRouting, identity: ProxyIdentity, guest = nobody): void {
    const before = this.#guest
    if (plan.self.incomingTls !== this.#plan.self.incomingTls) this.#presented = undefined
    this.#plan = plan
    this.#identity = identity
    this.#guest = guest
    this.#services.clear()
    const releaseOld = this.#upstreams?.update(withSharedFailovers(plan, guest.exports), identity)
    if (this.#guest !== before) {
      this.#credentials = new GuestCredentials(this.#guest)
      this.#presented = undefined
      for (const caller of this.#tlsServer.callers) this.#review(caller)
    }
    for (const { served } of this.#tlsServer.callers) {
      if (plan.self.draining) served.drain()
      served.reauthorize()
    }
    releaseOld?.()
  }

  /** Terminates TLS on a connection, with the certificate and key in `pair`. The ClientHello must have been pushed back onto the socket. */
  accept(socket: Socket, pair: KeyPair): void {
    if (pair !== this.#presented) {
      const credentials = this.#credentials
      const trust = { rootPemsOf: () => credentials.anchors() }
      this.#tlsServer.setIdentity({ ...pair, generation: pair.certPem }, trust, this.#plan.self.incomingTls)
      this.#presented = pair
    }
    this.#connections += 1
    socket.once('close', () => (this.#connections -= 1))
    this.#tlsServer.accept(socket)
  }

  /** Drains the open connections. Call it when a bandwidth limit is added, because the limit applies only to new connections. */
  retireConnections(): void {
    for (const { socket, served } of this.#tlsServer.callers) retire(socket, served)
  }

  drain(): void {
    this.#tlsServer.drain()
  }

  close(): void {
    this.#tlsServer.close()
    this.#upstreams?.close()
  }

  #serve(socket: TLSSocket, nowMs: number, anchors: readonly string[]): GuestCaller | undefined {
    const { recorder, metrics, logger, admit } = this.#options
    const found = this.#credentials.identify(socket, nowMs)
    const identity = 'caller' in found ? found : undefined
    if (identity && admit?.(socket) === false) return undefined
    const serverName = normalizedServerName(socket.servername)
    const asked = parseGuestHost(serverName, this.#plan.self.guests?.domain ?? '')
    // Check the guest again: a second ClientHello may carry a different server name from the first, which selected this guest.
    if (identity && asked?.guest !== this.#name) return undefined
    const service = asked?.service ?? ''
    const peerUri = identity ? guestCallerId(this.#guest.trustDomain, identity.caller) : ''
    // With a bandwidth limit, TLS runs over a stream in memory, which has the client's address.
    const origin = (wrappedStream(socket) as Socket | undefined) ?? socket
    const connection = recorder.connection('gateway', (identity && this.#plan.routable.get(service)) ?? '', origin, { peerUri, serverName })
    const address = plainAddress(origin.remoteAddress ?? '')
    const refusal = 'cause' in found ? this.#refuseClient(found, serverName) : undefined
    if ('cause' in found) connection.refused('guest-refused', describe(found))
    const guestConnection: GuestConnection = {
      serverName,
      address,
      xfcc: identity ? guestXfccElement(this.#identity.uri, identity.leaf, peerUri) : '',
      unrouted: metrics.requests('gateway', ''),
      failures: this.#failures,
      logger,
      service: () => refusal ?? this.#services.get(service) ?? this.#findService(service, serverName),
      isExported: () => this.#isExported(service),
    }
    useSharedBuffer(socket)
    if (identity) this.#options.partners?.charge(this.#name, socket)
    this.#budgets[identity ? 'identified' : 'refused'].add(socket)
    const guard = identity && routeGuard(() => this.#plan, service, { name: identity.caller, peer: this.#name, isGuest: true })
    const client = { address, xfcc: undefined, isIsthmus: false, connection, guard }
    const served = serveAnyHttp(socket, () => new GuestCall(guestConnection), client, outsideLimits, logger)
    const common = { socket, served, identity, anchors, trustDomain: this.#guest.trustDomain }
    if (!identity) return { ...common, tlsPeer: { validUntilMs: nowMs + guestConnectionLimits.refusedMs } }
    const caller = { ...common, tlsPeer: identity, retireAtMs: identity.validUntilMs - guestConnectionLimits.drainBeforeExpiryMs }
    // Check the caller against the current credentials, because a client can stall its handshake until after a CA was removed.
    this.#review(caller)
    return caller
  }

  #isExported(service: string): boolean {
    const { exports } = this.#guest
    return exports.includes(service) || exports.includes('*')
  }

  #findService(key: string, serverName: string): SharedService | Refused {
    const plan = this.#plan
    if (!this.#isExported(key)) {
      this.#report(notExportedToGuest, serverName)
      return notExported
    }
    const name = plan.routable.get(key)
    if (name === undefined) {
      const cause = 'the shared service does not exist, or does not speak HTTP'
      this.#report(cause, serverName)
      return { ok: false, status: 503, body: `isthmus: ${cause}\n`, reason: 'gateway-route-missing' }
    }
    if (this.#upstreams === undefined) {
      this.#upstreams = new Upstreams(this.#options.metrics, defaultHttp2Limits)
      this.#upstreams.update(withSharedFailovers(plan, this.#guest.exports), this.#identity)
    }
    const { protocol } = (plan.chains.get(name) ?? plan.upstreams.get(name)!).resource
    const service = { name, protocol, router: this.#upstreams.router(name)!, requests: this.#options.metrics.requests('gateway', name) }
    this.#services.set(key, service)
    return service
  }

  #refuseClient(found: Unidentified, serverName: string): Refused {
    this.#options.metrics.refused('gateway', found.leaf ? 'untrusted' : 'no-certificate').count += 1
    this.#report(this.#peerHint(serverName) ?? found.cause, serverName, found.isRegistered)
    return { ok: false, status: 403, body: `isthmus: ${describe(found)}\n`, reason: 'guest-refused' }
  }

  /** Returns the cause if the server name is that of a guest which may have become a peer. The client must not learn it. */
  #peerHint(serverName: string): string | undefined {
    const { self, roots } = this.#plan
    const name = parseGuestHost(serverName, self.guests?.domain ?? '')?.guest
    if (this.#guest !== nobody || !name || ![...roots.values()].some(({ peer }) => peer === name)) return undefined
    return `the host name is for ${name}, which is a peer and not a guest; after "guest convert", the partner must call through its mesh`
  }

  /** Reports a refusal to the operator. `cause` must be one of a small set of texts, whereas the client chooses `serverName`. */
  #report(cause: string, serverName: string, isRegistered?: boolean): void {
    const who = this.#guest === nobody ? 'a client for an unknown guest' : `the guest ${this.#name}`
    this.#failures.reportRefusal(`refused ${who}: ${cause}`, { serverName: visible(serverName) })
    this.#options.metrics.guests.refused(this.#guest === nobody ? '' : this.#name, cause, isRegistered)
  }

  /** Checks an open connection against the guest's current credentials, and closes it if they no longer identify the same caller. */
  #review({ socket, served, identity, trustDomain, anchors }: GuestCaller): void {
    if (identity === undefined) {
      // The current credentials may identify a refused client, so it must reconnect. A drain alone would refuse one more HTTP/1.1 request.
      served.drain()
      return served.closeWhenIdle?.()
    }
    const now = this.#credentials.identify(socket, Date.now(), identity.leaf)
    const isSame = trustDomain === this.#guest.trustDomain && 'caller' in now && now.caller === identity.caller
    if (!isSame) return cutConnection(socket, served.isUnframed)
    if (now.isPinned || this.#credentials.hasCasOf(anchors)) return
    // A CA was removed, and the handshake does not say which CA verified the chain. If a remaining CA has signed the chain, only drain the
    // connection: its requests may finish, and the client's next handshake checks the chain fully.
    if (isTrustedChain(presentedChain(socket), this.#credentials.cas, Date.now())) retire(socket, served)
    else cutConnection(socket, served.isUnframed)
  }
}

function describe({ cause, leaf }: Unidentified): string {
  return leaf ? `${cause} (SHA-256 ${leaf.fingerprint256})` : cause
}
