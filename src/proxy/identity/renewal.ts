/**
 * Lets a session between isthmus proxies outlive the certificates of its handshake. When this proxy gets a new certificate, it proves that on the
 * session (certificate-proof.ts). A proof of the other end is checked like a handshake, and its certificate then replaces the previous one
 * for every later check: expiry, revocations and changed roots. Without an accepted proof, the session closes when the previous
 * certificate expires, which is how a peer cuts off an evicted workload.
 */
import type { X509Certificate } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import { messageOf } from '../../lib/errors.ts'
import { trustedPath } from '../../lib/tls/certificate-chain.ts'
import { restrictionProblem } from '../../lib/tls/path-restrictions.ts'
import type { ProofChannel } from '../io/proof-channel.ts'
import { TimerWheel, type Watched } from '../io/timer-wheel.ts'
import { createProof, provenChain, type TlsRole } from './certificate-proof.ts'
import { knownChain, replaceChain } from './peer-chain.ts'
import { authenticate, dateFault, readBundle, type PeerIdentity, type RootsOf } from './peer-identity.ts'
import type { PresentedCertificate } from './tls.ts'

const renewalLimits = {
  /** The pause after a check of a proof doubles each time, from `firstPauseMs` to `maxPauseMs`. That bounds the work for a session. */
  firstPauseMs: 500,
  maxPauseMs: 60_000,
  /** A session whose proof is still refused this long before the expiry is drained, so that new calls use a new handshake. */
  drainBeforeMs: 300_000,
} as const

export const renewalTimers = new TimerWheel(undefined, 1000)

export interface RenewalOptions {
  role: TlsRole
  /** The identity of the other end. An accepted proof updates this object, so everything that authorizes by it sees the new expiry. */
  tlsPeer: PeerIdentity
  /** Returns the current certificate of this proxy. */
  own(): PresentedCertificate
  /** Replaces the host clock in the check of a proof, if that clock may have been set back. */
  nowMs?(): number
  /** Returns the roots against which a new handshake would be checked. */
  rootsOf: RootsOf
  /** Returns why a new handshake with this authenticated identity would be refused, if it would. */
  refusalOf?(tlsPeer: PeerIdentity): string | undefined
  drain(): void
  warn(text: string): void
}

/** Call it in the turn in which the session was created. */
export function renewCertificates(socket: TLSSocket, proofs: ProofChannel, options: RenewalOptions): void {
  if (socket.destroyed) return
  // The exporter of TLS 1.2 is unique to a connection only with an extension whose use Node does not report (RFC 7627).
  if (socket.getProtocol() === 'TLSv1.3') proofs.offer()
  renewalTimers.add(new Renewal(socket, proofs, options))
}

class Renewal implements Watched {
  readonly #socket: TLSSocket
  readonly #proofs: ProofChannel
  readonly #options: RenewalOptions
  /** The `generation` of the certificate that this end has presented last. */
  #presented: string | undefined
  #pauseMs: number = renewalLimits.firstPauseMs
  #pausedUntilMs = 0
  #isDrained = false

  constructor(socket: TLSSocket, proofs: ProofChannel, options: RenewalOptions) {
    this.#socket = socket
    this.#proofs = proofs
    this.#options = options
  }

  check(nowMs: number): void {
    if (this.#socket.destroyed) return renewalTimers.delete(this)
    try {
      if (this.#proofs.isAgreed) this.#prove()
      if (this.#proofs.received && nowMs >= this.#pausedUntilMs) this.#checkProof(this.#proofs.received, nowMs)
      // At a server, `TlsServer` closes all connections at their expiry.
      if (this.#options.role === 'client' && this.#hasServerExpired()) this.#socket.destroy()
    } catch (error) {
      this.#close(`renewing its certificates failed: ${messageOf(error)}`)
    }
  }

  #prove(): void {
    const own = this.#options.own()
    // Ask the socket, because the certificate may have been renewed during the handshake.
    this.#presented ??= this.#socket.getX509Certificate()!.fingerprint256.replaceAll(':', '').toLowerCase()
    if (own.generation === this.#presented) return
    this.#presented = own.generation
    this.#proofs.send(createProof(this.#socket, this.#options.role, own))
  }

  /** A refused proof is kept and checked again, because its root may not have arrived yet, or its issuer's clock may be ahead. */
  #checkProof(proof: Buffer, nowMs: number): void {
    const { role, tlsPeer } = this.#options
    this.#pausedUntilMs = nowMs + this.#pauseMs
    this.#pauseMs = Math.min(2 * this.#pauseMs, renewalLimits.maxPauseMs)
    const chain = provenChain(this.#socket, role === 'client' ? 'server' : 'client', proof)
    if (chain === undefined) return this.#close('its proof of a renewed certificate is invalid')
    const renewed = this.#verify(chain)
    if (typeof renewed === 'string') return this.#refused(renewed)
    this.#proofs.received = undefined
    replaceChain(this.#socket, chain)
    Object.assign(tlsPeer, renewed)
  }

  /** Returns the identity that the chain proves, or why it is refused. */
  #verify(chain: X509Certificate[]): PeerIdentity | string {
    const { role, tlsPeer, rootsOf } = this.#options
    const nowMs = this.#options.nowMs?.() ?? Date.now()
    // A proxy that is cut off from its control plane misses revocations, so it must not extend access beyond its own certificate.
    if (nowMs >= Date.parse(readBundle([this.#options.own().certPem])[0]!.validTo)) return 'the certificate of this proxy has expired'
    const roots = rootsOf(tlsPeer.realm, tlsPeer.trustDomain) ?? []
    const result = authenticate(chain, rootsOf, nowMs)
    if (!result.ok) return dateFault(chain, roots, nowMs)?.text ?? 'it is not trusted'
    if (result.tlsPeer.uri !== tlsPeer.uri) return 'it has another SPIFFE ID'
    const previous = trustedPath(knownChain(this.#socket), roots, nowMs) ?? []
    const problem = restrictionProblem(trustedPath(chain, roots, nowMs)!, role === 'client' ? 'serverAuth' : 'clientAuth', previous)
    return problem ?? this.#options.refusalOf?.(result.tlsPeer) ?? result.tlsPeer
  }

  #refused(reason: string): void {
    const { uri, validUntilMs } = this.#options.tlsPeer
    if (this.#isDrained || Date.now() < validUntilMs - renewalLimits.drainBeforeMs) return
    this.#isDrained = true
    this.#options.warn(
      `refused the renewed certificate of ${uri}: ${reason}. Its connection closes at ${new Date(validUntilMs).toISOString()}`,
    )
    this.#options.drain()
  }

  /** A server without proofs, such as an Envoy, closes the session when the client's certificate expires. It gets until then. */
  #hasServerExpired(): boolean {
    const nowMs = Date.now()
    if (nowMs < this.#options.tlsPeer.validUntilMs) return false
    return this.#proofs.isAgreed || nowMs >= Date.parse(this.#socket.getX509Certificate()!.validTo)
  }

  #close(reason: string): void {
    this.#options.warn(`closed a connection with ${this.#options.tlsPeer.uri}: ${reason}`)
    this.#socket.destroy()
  }
}
