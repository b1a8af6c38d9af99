/**
 * Reverse sessions let a cluster export services although its peer cannot dial it. The cluster's gateways dial sessions to the peer's
 * gateways, and each call of the peer comes back as a stream on a session, with its TLS untouched. A gateway dials for the peerings that
 * its cluster established, and accepts for the peerings whose token its cluster generated. Both ends must authenticate as a mesh gateway of
 * the trust domain and partition that the peering has pinned.
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { logInternalError } from '../../../lib/internal-error.ts'
import type { Logger } from '../../../lib/log.ts'
import type { PeerWay } from '../../../mesh/peering/peer-way.ts'
import type { GatewayPlan, ReversePlan } from '../../../mesh/plan/plan.ts'
import { addressOf } from '../../../mesh/snapshot/snapshot.ts'
import { FailureLog } from '../../telemetry/failure-log.ts'
import type { HandshakeTrust } from '../../identity/handshake-trust.ts'
import { readBundle, type PeerIdentity } from '../../identity/peer-identity.ts'
import { peekServerName } from '../../identity/sni-peek.ts'
import { normalizedServerName, remoteOf, TlsServer, type Caller } from '../../identity/tls-server.ts'
import { ClientContexts, type ProxyIdentity } from '../../identity/tls.ts'
import { TimerWheel } from '../../io/timer-wheel.ts'
import type { ProxyMetrics } from '../../telemetry/metrics.ts'
import type { MuxStream } from '../../mux/stream.ts'
import type { PartnerLimits } from '../../quotas/partner-limits.ts'
import type { Recorder } from '../../telemetry/recorder.ts'
import { useSharedBuffer } from '../../../lib/node-internals/socket-reads.ts'
import { HandshakeQueue } from '../handshake-queue.ts'
import { AcceptedSessions, type NoStream } from './accepted-sessions.ts'
import { DialledSessions } from './dialled-sessions.ts'
import { clusterTag, clusterTagIn, parseReverseServerName, probeProtocol, sessionProtocol, type PeerTls } from './handshake.ts'
import { reverseLimits } from './limits.ts'
import { ReachabilityProbe } from './reachability-probe.ts'

export interface ReverseOptions {
  metrics: ProxyMetrics
  recorder: Recorder
  logger: Logger
  partners?: PartnerLimits
  /** False in every worker but the first. The other workers pass incoming sessions, and the connections that need one, to the first. */
  acceptsSessions: boolean
  /** A peer has opened a stream on a session that this gateway dialled. Pass its ClientHello to `onHello`. */
  onStream: (stream: MuxStream, peer: string, onHello: (hello: Buffer) => void) => void
  reportWay: (peer: string, way: PeerWay) => void
}

interface Peer {
  plan: ReversePlan
  /** Hash of the peer's trust domain, with which the server names of its sessions begin (`clusterTag`). */
  tag: string
  /** Sessions that this gateway dials, by the address of the peer's gateway. */
  dialled: Map<string, DialledSessions>
  accepted: { sessions: AcceptedSessions; finder: ReachabilityProbe } | undefined
}

interface PeerGateway extends Caller {
  peer: Peer
}

export class ReverseSessions {
  readonly #options: ReverseOptions
  readonly #timers = new TimerWheel(undefined, reverseLimits.tickMs)
  readonly #contexts = new ClientContexts()
  readonly #failures: FailureLog
  readonly #tlsServer: TlsServer<PeerGateway>
  readonly #queue = new HandshakeQueue()
  readonly #peers = new Map<string, Peer>()
  /**
   * The `onSession` callbacks of pending handshakes. They are keyed by remote address and port, because a TLS socket does not expose its
   * raw socket.
   */
  readonly #handshakes = new Map<string, () => void>()
  /**
   * Selects the roots for a handshake: those of the peers with the server name's tag. Only a name without a tag gets those of all peers,
   * because that context is slow to build. Every new peer dials with an unknown tag until the plan has it.
   */
  readonly #trust: HandshakeTrust = {
    groupOf: received => {
      const hello = peekServerName(received)
      const tag = hello.state === 'done' ? clusterTagIn(hello.sni) : ''
      return tag === '' || [...this.#peers.values()].some(peer => peer.tag === tag) ? tag : 'unknown'
    },
    rootPemsOf: group => [...this.#peers.values()].flatMap(({ tag, plan }) => (group === '' || group === tag ? plan.roots.pems : [])),
  }
  #trustDomain = ''
  #outageToleranceMs: number | undefined
  #identity: ProxyIdentity | undefined
  #isDraining = false

  constructor(options: ReverseOptions) {
    const { metrics, recorder, logger } = options
    this.#options = options
    this.#failures = new FailureLog(logger)
    this.#tlsServer = new TlsServer<PeerGateway>({
      direction: 'gateway',
      recorder,
      metrics,
      logger,
      alpn: offered => offered.find(each => each === sessionProtocol || each === probeProtocol),
      rootsOf: () => realm => {
        const pems = this.#peerOf(realm)?.plan.roots.pems
        return pems && readBundle(pems)
      },
      revocationsOf: ({ realm }) => this.#peerOf(realm)?.plan.roots.revoked,
      serve: (socket, tlsPeer) => this.#serve(socket, tlsPeer),
      helloWasRead: true,
      isDraining: () => false,
      internalError: error => logInternalError(logger, error, 'accepting a reverse session; it is closed'),
    })
  }

  /**
   * Status for the admin server: each peer's number of usable sessions and, if the peer dials them, whether calls to it go directly or in
   * reverse.
   */
  get view(): { peer: string; sessions: number; way?: PeerWay }[] {
    return [...this.#peers].map(([peer, each]) => ({
      peer,
      sessions: usableOf(each),
      ...(each.accepted && { way: each.accepted.finder.way }),
    }))
  }

  update(plan: GatewayPlan, identity: ProxyIdentity | undefined): void {
    this.#trustDomain = plan.self.trustDomain
    this.#outageToleranceMs = plan.self.outageToleranceMs
    this.#contexts.setLimits(plan.self.outgoingTls)
    this.#identity = identity ?? this.#identity
    for (const [name, peer] of this.#peers) {
      const next = plan.reverse.get(name)
      if (next?.role !== peer.plan.role || next.roots.realm !== peer.plan.roots.realm) this.#remove(name, peer)
    }
    // Add peers even before the certificate arrives, so that the first calls wait for a session instead of dialling an unreachable gateway.
    for (const [name, next] of plan.reverse) if (!this.#peers.has(name)) this.#add(name, next, plan.reverse.size)
    if (identity === undefined) return
    this.#tlsServer.setIdentity(identity, this.#trust, plan.self.incomingTls)
    for (const [name, next] of plan.reverse) {
      const peer = this.#peers.get(name)!
      const hasOtherRoots = peer.plan.roots !== next.roots
      peer.plan = next
      if (this.#options.acceptsSessions) peer.accepted?.finder.start()
      if (next.role === 'dial' && !this.#isDraining) this.#dial(name, peer)
      if (!hasOtherRoots) continue
      for (const each of peer.dialled.values()) each.reauthenticate()
      for (const caller of this.#tlsServer.callers)
        if (caller.peer === peer && !this.#tlsServer.isStillTrusted(caller)) caller.socket.destroy()
    }
  }

  /** Whether this server name belongs to a reverse session or a probe. Pass such a connection to `accept`. */
  serves(sni: string): boolean {
    return this.#peers.size > 0 && parseReverseServerName(sni, this.#trustDomain) !== undefined
  }

  /** Queues the handshake of a connection whose ClientHello was pushed back. `onSession` is called if the connection becomes a session. */
  accept(socket: Socket, onSession: () => void): void {
    const key = remoteOf(socket)
    this.#handshakes.set(key, onSession)
    socket.once('close', () => this.#handshakes.get(key) === onSession && this.#handshakes.delete(key))
    this.#queue.add(socket, () => this.#tlsServer.accept(socket), reverseLimits.queueMs)
  }

  /** Whether the calls to this peer go over the sessions that it has dialled. */
  carries(peer: string): boolean {
    return this.#peers.get(peer)?.accepted?.finder.way === 'reverse'
  }

  hasSession(peer: string): boolean {
    return Boolean(this.#peers.get(peer)?.accepted?.sessions.usable)
  }

  /** Opens a stream for a connection to a service of the peer. Returns undefined if the peer's gateways must be dialled directly. */
  open(peer: string, service: string, hello: Buffer): Promise<MuxStream | NoStream> | undefined {
    return this.carries(peer) ? this.#peers.get(peer)!.accepted!.sessions.open(service, hello) : undefined
  }

  /**
   * Asks peers to open no more streams on the sessions that this gateway dialled. Sessions that peers dialled are needed while this gateway
   * accepts callers, so the peers are asked to replace them only after the gateway has stopped accepting (`hasStopped`).
   */
  drain({ hasStopped }: { hasStopped: boolean }): void {
    this.#isDraining = true
    for (const { dialled } of this.#peers.values()) for (const each of dialled.values()) each.retire(0)
    if (hasStopped) this.#tlsServer.drain()
  }

  close(): void {
    for (const [name, peer] of this.#peers) this.#remove(name, peer)
    this.#tlsServer.close()
  }

  #add(name: string, plan: ReversePlan, peers: number): void {
    const peer: Peer = { plan, tag: clusterTag(plan.roots.trustDomain), dialled: new Map(), accepted: undefined }
    if (plan.role === 'accept') {
      const expectedInMs = reverseLimits.firstSessionMs + peers * reverseLimits.handshakeMs
      const sessions = new AcceptedSessions(this.#timers, () => this.#outageToleranceMs, expectedInMs)
      const finder = new ReachabilityProbe({
        facts: () => ({ tls: this.#tlsOf(peer), addresses: peer.plan.gateways, told: peer.plan.way, rttMs: sessions.rttMs }),
        hasSession: () => sessions.usable > 0,
        isQuiet: () => sessions.isQuiet,
        report: way => this.#options.reportWay(name, way),
      })
      peer.accepted = { sessions, finder }
    }
    this.#peers.set(name, peer)
    this.#options.metrics.gauges.reverseSessions.set(name, () => usableOf(peer))
  }

  #remove(name: string, peer: Peer): void {
    this.#peers.delete(name)
    this.#options.metrics.gauges.reverseSessions.delete(name)
    peer.accepted?.finder.close()
    for (const each of peer.dialled.values()) each.close()
    for (const caller of this.#tlsServer.callers) if (caller.peer === peer) caller.socket.destroy()
  }

  #dial(name: string, peer: Peer): void {
    const { dialled, plan } = peer
    const listed = plan.gateways.map(addressOf)
    for (const [address, each] of dialled) if (!listed.includes(address)) each.retire(reverseLimits.retireMs)
    for (const at of plan.gateways) {
      const address = addressOf(at)
      const sessions =
        dialled.get(address) ??
        new DialledSessions({
          peer: name,
          at,
          timers: this.#timers,
          failures: this.#failures,
          tls: () => this.#tlsOf(peer),
          outageToleranceMs: () => this.#outageToleranceMs,
          onStream: (stream, onHello) => this.#options.onStream(stream, name, onHello),
          onSocket: socket => this.#options.partners?.charge(name, socket),
          onEnd: () => dialled.delete(address),
        })
      dialled.set(address, sessions)
      // Gateways behind one balancer have the same address.
      sessions.want(listed.filter(each => each === address).length)
    }
  }

  #tlsOf({ plan }: Peer): PeerTls {
    return { identity: this.#identity!, roots: plan.roots, contexts: this.#contexts }
  }

  #peerOf(realm: string): Peer | undefined {
    return [...this.#peers.values()].find(({ plan }) => plan.roots.realm === realm)
  }

  #serve(socket: TLSSocket, tlsPeer: PeerIdentity): PeerGateway | undefined {
    const peer = this.#peerOf(tlsPeer.realm)!
    const refuse = (why: string, reason: 'no-identity' | 'limit' = 'no-identity') => {
      this.#options.metrics.refused('gateway', reason).count += 1
      this.#failures.report('warn', '', `refused a reverse session of peer ${peer.plan.roots.peer}: ${why}`)
      return undefined
    }
    if (tlsPeer.identity?.kind !== 'mesh-gateway') return refuse('its certificate is not that of a mesh gateway')
    if (socket.alpnProtocol === probeProtocol) return undefined
    const name = parseReverseServerName(normalizedServerName(socket.servername), this.#trustDomain)
    if (peer.accepted === undefined || name === undefined || socket.alpnProtocol !== sessionProtocol)
      return refuse('this cluster accepts none from it')
    this.#options.partners?.charge(peer.plan.roots.peer, socket)
    const session = peer.accepted.sessions.add(useSharedBuffer(socket), name, fault => {
      if (fault !== '') this.#failures.report('warn', '', `a reverse session of peer ${peer.plan.roots.peer} failed: ${fault}`)
    })
    if (session === undefined) {
      this.#options.metrics.limits.reached('reverse-sessions', peer.plan.roots.peer, reverseLimits.sessionsPerPeer)
      return refuse(`it has ${reverseLimits.sessionsPerPeer} already`, 'limit')
    }
    this.#handshakes.get(remoteOf(socket))?.()
    peer.accepted.finder.start()
    // Quiet peers are asked over some time, so that those with calls reach the next process first.
    const drain = () => {
      if (!peer.accepted!.sessions.isQuiet) return session.goAway()
      setTimeout(
        () => session.goAway(),
        Math.random() * Math.min(this.#peers.size * reverseLimits.handshakeMs, reverseLimits.spreadMs),
      ).unref()
    }
    return { socket, tlsPeer, peer, served: { proofs: session.proofs, reauthorize: () => {}, drain } }
  }
}

function usableOf({ dialled, accepted }: Peer): number {
  return [...dialled.values()].reduce((sum, each) => sum + each.usable, accepted?.sessions.usable ?? 0)
}
