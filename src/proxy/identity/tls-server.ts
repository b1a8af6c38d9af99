/**
 * Accepts mTLS connections for a sidecar or a gateway: runs the handshake, authenticates the caller, and closes connections whose
 * certificates have expired without a renewal (renewal.ts). Only authenticated callers are served, unless the owner supplies `authenticateAndServe`, as the gateway does
 * for guests. A drain also applies to callers that connect after it began.
 */
import type { Socket } from 'node:net'
import { createServer, type SecureContextOptions, type Server, type TLSSocket } from 'node:tls'
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { Logger } from '../../lib/log.ts'
import { RecentMap } from '../../lib/collections/recent-map.ts'
import { trustIntermediates } from '../../lib/tls/tls-trust.ts'
import type { TlsLimits } from '../../mesh/config/mesh-tls.ts'
import type { ProxyMetrics, RefusalReason } from '../telemetry/metrics.ts'
import { inTurn, type CpuBudget } from '../io/cpu-budget.ts'
import { cutConnection, retire } from '../io/retire.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import { sharedTimers, type Watched } from '../io/timer-wheel.ts'
import type { HandshakeTrust } from './handshake-trust.ts'
import { authenticatePeer } from './peer-chain.ts'
import { isRevokedLeaf, type PeerIdentity, type RootsOf } from './peer-identity.ts'
import type { CertificateRevocation } from '../../mesh/names/revoked-certificates.ts'
import { FailureLog } from '../telemetry/failure-log.ts'
import { renewCertificates } from './renewal.ts'
import { contextKey, contextOptions, type PresentedCertificate } from './tls.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import type { Reason } from '../../mesh/telemetry/request-facts.ts'

export const tlsServerLimits = {
  handshakeMs: 10_000,
} as const

/** Cached TLS contexts, one for each group of callers. */
const maxContexts = 2048

/** A connection that is being served. It is closed when `validUntilMs` has passed. */
export interface Accepted {
  socket: TLSSocket
  tlsPeer: Pick<PeerIdentity, 'validUntilMs'>
  served: ServedConnection
  /** Wall-clock time at which the connection is drained. */
  retireAtMs?: number
}

/** A connection with an authenticated mesh identity. */
export interface Caller extends Accepted {
  tlsPeer: PeerIdentity
}

export interface EarliestTime {
  /**
   * Returns a lower bound for the current time, so that certificates expire even if the host clock was set back. Without it, only the host
   * clock is used.
   */
  earliestMs?: (() => number) | undefined
}

interface MeshAuthentication<C> {
  /** Roots that this connection is checked against. Undefined closes it. */
  rootsOf(socket: TLSSocket): RootsOf | undefined
  /** Starts to serve an authenticated caller. Returning undefined closes the connection. */
  serve(socket: TLSSocket, tlsPeer: PeerIdentity): C | undefined
  /** Returns the revocations of the cluster that issued the caller's certificate, and never those of another. */
  revocationsOf(tlsPeer: PeerIdentity): readonly CertificateRevocation[] | undefined
}

interface OwnAuthentication<C> {
  /**
   * Called for every connection whose handshake has completed, with any client certificate or none. `rootPems` are the roots that applied
   * when the handshake began, and `socket.authorized` says whether they verify the client's chain. Returning undefined closes the
   * connection.
   */
  authenticateAndServe(socket: TLSSocket, nowMs: number, rootPems: readonly string[]): C | undefined
}

export type TlsServerOptions<C extends Accepted> = CommonOptions<C> & (MeshAuthentication<C> | OwnAuthentication<C>)

interface CommonOptions<C> extends EarliestTime {
  direction: 'inbound' | 'gateway'
  recorder: Recorder
  metrics: ProxyMetrics
  logger: Logger
  cpuBudget?: CpuBudget | undefined
  /** Selects the protocol from the client's ALPN offer. `servername` is in lower case, or empty. */
  alpn(offered: readonly string[], servername: string, socket: TLSSocket): string | undefined
  /** Returns true if a newly accepted caller must be drained at once. */
  isDraining(caller: C): boolean
  /** Called with the first bytes of a connection, before its handshake. Returning false leaves the connection to the owner. */
  admits?(raw: Socket, received: Buffer): boolean
  /** Returning true fails the handshake, which the client may safely retry elsewhere. `servername` is in lower case. */
  refusesName?(servername: string): boolean
  /**
   * True if the owner reads the ClientHello before it calls `accept`. If false, a connection that closes without sending a byte is treated
   * as a health check, and is not counted as refused.
   */
  helloWasRead: boolean
  /** Called after each successful handshake. */
  handshakeDone?(socket: TLSSocket): void
  /** Reports an internal error. Only the connection that caused it is closed. */
  internalError(error: unknown): void
}

interface Settings {
  identity: PresentedCertificate
  trust: HandshakeTrust
  limits: TlsLimits | undefined
}

const dateReasons: Readonly<Record<string, Reason>> = {
  CERT_HAS_EXPIRED: 'certificate-expired',
  CERT_NOT_YET_VALID: 'certificate-not-yet-valid',
}
const untrusted = { ok: false, reason: 'untrusted' } as const

export class TlsServer<C extends Accepted> {
  readonly #options: TlsServerOptions<C>
  /** Cached TLS servers by group of callers. An entry of an earlier `revision` is reused only if its `key` is still the same. */
  readonly #servers = new RecentMap<{ server: Server; key: string; revision: number }>(maxContexts)
  readonly #callers = new Set<C>()
  readonly #failures: FailureLog
  readonly #expiry: Watched = { check: () => this.#closeExpired() }
  #settings: Settings | undefined
  #revision = 0
  #draining = false
  #closed = false

  constructor(options: TlsServerOptions<C>) {
    this.#options = options
    this.#failures = new FailureLog(options.logger)
  }

  get callers(): ReadonlySet<C> {
    return this.#callers
  }

  /**
   * Sets the server's certificate and the roots that handshakes accept. `rootsOf` narrows them for each connection. A context is built by the first
   * handshake that needs it, so a change costs nothing for the callers that it does not concern.
   */
  setIdentity(identity: PresentedCertificate, trust: HandshakeTrust, limits: TlsLimits | undefined): void {
    // Open connections may have negotiated a version or cipher that is no longer allowed.
    if (!isSameJson(limits, this.#settings?.limits)) for (const { served } of this.#callers) served.drain()
    this.#settings = { identity, trust, limits }
    this.#revision += 1
  }

  /** Takes over a connection before its handshake. */
  accept(raw: Socket): void {
    // A client that half-closes during the handshake is gone. Later, half-open connections are allowed.
    raw.allowHalfOpen = false
    if (this.#options.helloWasRead || raw.readableLength > 0) return this.#beginHandshake(raw)
    // Wait for the first bytes before starting TLS, so that a health check, which sends nothing, costs no TLS socket.
    const silence = setTimeout(() => raw.destroy(), tlsServerLimits.handshakeMs).unref()
    raw.once('close', () => clearTimeout(silence))
    raw.once('readable', () => {
      clearTimeout(silence)
      if (raw.readableLength > 0) this.#beginHandshake(raw)
      else raw.destroy()
    })
  }

  /** Whether the caller of an open connection would still be accepted. */
  isStillTrusted({ socket }: C): boolean {
    const rootsOf = 'rootsOf' in this.#options ? this.#options.rootsOf(socket) : undefined
    const result = rootsOf && authenticatePeer(socket, rootsOf)
    return result?.ok === true && !this.isRevoked(result.tlsPeer)
  }

  isRevoked(tlsPeer: PeerIdentity): boolean {
    return 'rootsOf' in this.#options && isRevokedLeaf(this.#options.revocationsOf(tlsPeer), tlsPeer.chain[0]!, tlsPeer.uri)
  }

  drain(): void {
    this.#draining = true
    for (const { served } of this.#callers) served.drain()
  }

  close(): void {
    this.#closed = true
    sharedTimers.delete(this.#expiry)
    for (const { socket, served } of this.#callers) cutConnection(socket, served.isUnframed)
  }

  #beginHandshake(raw: Socket): void {
    inTurn(this.#options.cpuBudget, () => {
      try {
        if (raw.destroyed || this.#settings === undefined) raw.destroy()
        else if (this.#options.admits?.(raw, peek(raw)) !== false) this.#serverFor(raw, this.#settings).emit('connection', raw)
      } catch (error) {
        this.#options.internalError(error)
        raw.destroy()
      }
    })
  }

  #serverFor(raw: Socket, settings: Settings): Server {
    const { identity, trust, limits } = settings
    const group = trust.groupOf?.(peek(raw)) ?? ''
    const cached = this.#servers.get(group)
    if (cached?.revision === this.#revision) return cached.server
    const rootPems = trust.rootPemsOf(group)
    const key = `${contextKey(identity, rootPems)} ${JSON.stringify(limits)}`
    const server = cached?.key === key ? cached.server : this.#createServer(contextOptions(identity, rootPems, limits), rootPems)
    this.#servers.set(group, { server, key, revision: this.#revision })
    return server
  }

  /** The server never listens itself: `accept` hands it connections. */
  #createServer(context: SecureContextOptions, rootPems: readonly string[]): Server {
    const options = this.#options
    const server = createServer({
      ...context,
      requestCert: true,
      rejectUnauthorized: 'rootsOf' in options,
      handshakeTimeout: tlsServerLimits.handshakeMs,
      ...(options.refusesName && {
        SNICallback: (name: string, done: (error: Error | null) => void) =>
          done(options.refusesName!(normalizedServerName(name)) ? new Error('refused') : null),
      }),
      ALPNCallback(this: TLSSocket, { servername, protocols }) {
        return options.alpn(protocols, normalizedServerName(servername), this)
      },
    })
    trustIntermediates(server)
    server.on('secureConnection', socket => {
      // With its limits and budgets, a tunnel has more than ten listeners for `close`, and Node would warn for each connection.
      socket.setMaxListeners(20)
      try {
        this.#handshakeDone(socket, rootPems)
      } catch (error) {
        options.internalError(error)
        socket.destroy()
      }
    })
    server.on('tlsClientError', (error, socket) => {
      const { code } = error as NodeJS.ErrnoException
      // `bytesRead` does not show whether the client sent anything, because it counts only decrypted bytes.
      const hasSpoken = options.helloWasRead || code?.startsWith('ERR_SSL_') || Boolean(socket.authorizationError)
      if (!this.#closed && hasSpoken) this.#countRefused('tls', socket, code)
      options.logger.debug({ door: options.direction, error: error.message }, 'TLS handshake failed')
      socket.destroy()
    })
    return server
  }

  #handshakeDone(socket: TLSSocket, rootPems: readonly string[]): void {
    const options = this.#options
    socket.on('error', () => {})
    socket.allowHalfOpen = true
    options.handshakeDone?.(socket)
    if (this.#closed) return void socket.destroy()
    const caller =
      'rootsOf' in options ? this.#serveMeshCaller(socket, options) : options.authenticateAndServe(socket, this.#nowMs(), rootPems)
    if (caller === undefined) return void socket.destroy()
    this.#callers.add(caller)
    sharedTimers.add(this.#expiry)
    socket.once('close', () => this.#callers.delete(caller))
    if (this.#draining || options.isDraining(caller)) caller.served.drain()
  }

  #serveMeshCaller(socket: TLSSocket, authentication: MeshAuthentication<C>): C | undefined {
    const roots = authentication.rootsOf(socket)
    if (roots === undefined) return undefined
    const result = socket.authorized ? authenticatePeer(socket, roots) : untrusted
    if (!result.ok) {
      const { logger, direction } = this.#options
      this.#countRefused(result.reason, socket)
      logger.debug({ door: direction, reason: result.reason, remote: socket.remoteAddress }, 'caller refused')
      return undefined
    }
    const { tlsPeer } = result
    if (this.#nowMs() >= tlsPeer.validUntilMs) {
      this.#countRefused('tls', socket, 'CERT_HAS_EXPIRED')
      return undefined
    }
    if (this.isRevoked(tlsPeer)) {
      this.#countRefused('untrusted', socket)
      this.#failures.report('info', '', `refused a revoked certificate of ${tlsPeer.uri}`)
      return undefined
    }
    const caller = authentication.serve(socket, tlsPeer)
    if (caller) this.#allowRenewal(caller, tlsPeer, authentication)
    return caller
  }

  #allowRenewal({ socket, served }: C, tlsPeer: PeerIdentity, authentication: MeshAuthentication<C>): void {
    if (served.proofs === undefined) return
    const { logger, direction } = this.#options
    renewCertificates(socket, served.proofs, {
      role: 'server',
      tlsPeer,
      own: () => this.#settings!.identity,
      nowMs: () => this.#nowMs(),
      rootsOf: (realm, trustDomain) => authentication.rootsOf(socket)?.(realm, trustDomain),
      refusalOf: renewed => (this.isRevoked(renewed) ? 'it is revoked' : undefined),
      drain: () => served.drain(),
      warn: text => logger.warn({ door: direction }, text),
    })
  }

  /**
   * Closes connections whose certificates have expired. Each request also checks the expiry, so this matters for connections that send no
   * requests.
   */
  #closeExpired(): void {
    if (this.#callers.size === 0) return sharedTimers.delete(this.#expiry)
    const now = this.#nowMs()
    for (const { socket, tlsPeer, served, retireAtMs = Infinity } of this.#callers) {
      if (now >= tlsPeer.validUntilMs) cutConnection(socket, served.isUnframed)
      else if (now >= retireAtMs) retire(socket, served)
    }
  }

  #nowMs(): number {
    return Math.max(Date.now(), this.#options.earliestMs?.() ?? 0)
  }

  #countRefused(reason: RefusalReason, socket: TLSSocket, code?: string): void {
    const { metrics, recorder, direction } = this.#options
    metrics.refused(direction, reason).count += 1
    const detail = String(socket.authorizationError ?? code ?? reason)
    const other = reason === 'tls' && !socket.authorizationError ? 'connection-refused' : 'unknown-identity'
    recorder.connection(direction, '', socket, { serverName: socket.servername }).refused(dateReasons[detail] ?? other, detail)
  }
}

/** The bytes that have arrived so far. They stay unread. */
function peek(raw: Socket): Buffer {
  const received = (raw.read(raw.readableLength) as Buffer | null) ?? Buffer.alloc(0)
  raw.unshift(received)
  return received
}

/** Returns the remote address and port, which identify a connection both before and after its handshake. */
export function remoteOf(socket: Socket): string {
  return `${socket.remoteAddress}:${socket.remotePort}`
}

/**
 * Returns the server name in lower case, or an empty string. Node may pass `false`, because a second ClientHello of the same handshake may
 * omit the name.
 */
export function normalizedServerName(servername: unknown): string {
  return typeof servername === 'string' ? servername.toLowerCase() : ''
}
