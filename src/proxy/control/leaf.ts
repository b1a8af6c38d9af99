/**
 * Keeps the certificate of the proxy valid: creates a key and has the agent sign a CSR. A certificate is renewed at a random point
 * between 60 and 90 % of its lifetime, within 30 s after the cluster's roots have changed, and at once when it is expired or no longer
 * trusted. A certificate is used only if it is for our key and our SPIFFE id. The current one stays until a better one arrives.
 */
import { createHash, createPrivateKey, createPublicKey, X509Certificate, type KeyObject } from 'node:crypto'
import { Backoff } from '../../lib/time/backoff.ts'
import { systemClock, type Clock, type Timer } from '../../lib/clock.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { outOfDate, renewalTime, untilRenewal, whenDue, type DueTimer } from '../../lib/time/validity.ts'
import { decode, encode } from '../../lib/shape.ts'
import { defaultPartition, otherPartition } from '../../mesh/names/partition-name.ts'
import { partitionOfId } from '../../mesh/names/spiffe.ts'
import { internalApi, SignRequest, SignResponse } from '../../wire/proxies/internal-api.ts'
import type { InternalClient } from '../../api-client/internal-client.ts'
import { isTrustedChain } from '../../lib/tls/certificate-chain.ts'
import { createCsr, createKey } from '../../lib/tls/signing-request.ts'
import { isRevokedLeaf, readBundle, spiffeUriOf } from '../identity/peer-identity.ts'
import type { ProxyIdentity } from '../identity/tls.ts'
import type { Roots } from '../../mesh/snapshot/snapshot.ts'

const rootChangeJitterMs = 30_000

export interface LeafOptions {
  agent: Pick<InternalClient, 'put'>
  proxyId: string
  /** At a terminating gateway: the linked service that the certificate is for. */
  service?: string
  logger: Logger
  onLeaf: (identity: ProxyIdentity) => void
  /**
   * Returns true if the proxy was deregistered. Failures are then logged only at debug level, because deregistration has a warning of its
   * own.
   */
  isDeregistered?: () => boolean
  clock?: Clock
  /** Returns numbers in [0, 1). */
  random?: () => number
}

export class Leaf {
  readonly #options: LeafOptions
  readonly #clock: Clock
  readonly #random: () => number
  readonly #backoff = new Backoff({ firstMs: 250, maxMs: 30_000, jitter: 0.5 })
  readonly #abort = new AbortController()
  #identity: ProxyIdentity | undefined
  #uri = ''
  /**
   * The parsed certificate chain of `#identity`. It is cached because each plan checks it, and parsing costs more than the rest of a small
   * change.
   */
  #chain: readonly X509Certificate[] = []
  #roots: readonly string[] = []
  #revoked: Roots['revoked']
  #dnsNames: readonly string[] = []
  /** The next scheduled request, and when it is due (monotonic). */
  #timer: Timer | undefined
  #dueMs = Infinity
  /** Fires when the certificate has to be renewed or expires. */
  #watch: DueTimer | undefined
  /** Wall-clock time at which the certificate has to be renewed. */
  #renewAtMs = 0
  /** A new certificate is wanted although the current one is still valid. */
  #renewalWanted = false
  #isSigning = false
  #signAgain = false
  /** Why the last signing request failed. Undefined after a success. */
  failure: string | undefined

  constructor(options: LeafOptions) {
    this.#options = options
    this.#clock = options.clock ?? systemClock
    this.#random = options.random ?? Math.random
  }

  get identity(): ProxyIdentity | undefined {
    return this.#identity
  }

  /** Why the certificate is not accepted: `expired at …`. Undefined if it is valid or there is none. */
  get problem(): string | undefined {
    return this.#identity && outOfDate(this.#identity, this.#clock.nowMs())
  }

  /** Sets the SPIFFE id of this proxy, the roots of its cluster, and the host names that its certificate needs. Called with every plan. */
  setIdentity(uri: string, rootPems: readonly string[], dnsNames: readonly string[] = [], revoked?: Roots['revoked']): void {
    const rootsChanged = this.#roots.join() !== rootPems.join()
    this.#uri = uri
    this.#roots = rootPems
    this.#dnsNames = dnsNames
    this.#revoked = revoked
    if (!this.#isUsable()) this.#renewIn(0)
    else if (rootsChanged) {
      this.#renewalWanted = true
      this.#renewIn(this.#random() * rootChangeJitterMs)
    }
  }

  /** Uses a certificate from disk if it is valid. */
  restore(identity: ProxyIdentity): boolean {
    const problem = problemOf(identity, identity.uri) ?? outOfDate(identity, this.#clock.nowMs())
    if (problem !== undefined) {
      this.#options.logger.info({ problem }, 'the certificate on disk cannot be used; requesting a new one')
      return false
    }
    this.#apply(identity)
    return true
  }

  /**
   * Checks whether the certificate has expired. Called whenever the agent sends something, so that expiry during a sleep of the machine
   * is noticed at once.
   */
  checkExpiry(): void {
    if (this.problem !== undefined) this.#watch?.look()
  }

  /** Call it when the servers are reachable again. It requests a certificate at once if this proxy has no valid one. */
  serversReturned(): void {
    if (!this.#isUsable()) this.retryNow()
  }

  /** Skips the backoff after a failed request. */
  retryNow(): void {
    if (this.failure !== undefined && !this.#isSigning && this.#dueMs !== Infinity) this.#schedule(0)
  }

  close(): void {
    this.#abort.abort()
    this.#timer?.cancel()
    this.#watch?.cancel()
  }

  /** True if the certificate is for the current SPIFFE id, valid now, not revoked, and trusted by the cluster's roots. */
  #isUsable(): boolean {
    const identity = this.#identity
    if (identity === undefined || identity.uri !== this.#uri) return false
    const chain = this.#chain
    const named = chain[0]?.subjectAltName?.split(', ') ?? []
    if (this.#dnsNames.some(name => !named.includes(`DNS:${name}`))) return false
    return isTrustedChain(chain, readBundle(this.#roots), this.#clock.nowMs()) && !isRevokedLeaf(this.#revoked, chain[0]!, this.#uri)
  }

  #renewIn(ms: number): void {
    const dueMs = this.#clock.monotonicMs() + ms
    if (this.#isSigning) {
      this.#signAgain ||= ms === 0
      return
    }
    if (dueMs >= this.#dueMs || this.#abort.signal.aborted) return
    this.#schedule(ms)
  }

  #schedule(ms: number): void {
    this.#timer?.cancel()
    this.#dueMs = this.#clock.monotonicMs() + ms
    this.#timer = this.#clock.after(ms, () => void this.#renew())
  }

  async #renew(): Promise<void> {
    this.#dueMs = Infinity
    if (this.#isUsable() && !this.#renewalWanted) {
      // The certificate has become valid, because its start time has come or the clock was corrected. Its renewal timer stopped while it
      // was invalid, so start the timer again.
      this.#watchUntil(this.#identity!, this.#renewAtMs)
      return this.#backoff.reset()
    }
    this.#isSigning = true
    this.#signAgain = false
    try {
      this.#useIfBetter(await this.#sign(this.#uri))
      this.failure = undefined
      this.#backoff.reset()
    } catch (error) {
      if (this.#abort.signal.aborted) return
      this.failure = messageOf(error)
      const waitMs = Math.round(this.#backoff.nextMs())
      const certificateUntil = this.#identity && new Date(this.#identity.validBeforeMs).toISOString()
      this.#options.logger[this.#options.isDeregistered?.() ? 'debug' : 'warn'](
        { error: this.failure, certificateUntil, retryMs: waitMs },
        'failed to get a new certificate from the agent; retrying',
      )
      this.#schedule(waitMs)
    } finally {
      this.#isSigning = false
    }
    if (this.#signAgain && this.#identity && !this.#isUsable()) this.#renewIn(Math.round(this.#backoff.nextMs()))
  }

  /**
   * Uses a new certificate if it is valid. If the agent's clock is ahead, the new certificate may not be valid yet. It is then used only if
   * the current certificate is unusable and would not become valid sooner.
   */
  #useIfBetter(identity: ProxyIdentity): void {
    const nowMs = this.#clock.nowMs()
    const problem = outOfDate(identity, nowMs)
    const before = this.#identity
    const isSooner =
      before === undefined || before.uri !== this.#uri || before.validAfterMs <= nowMs || identity.validAfterMs < before.validAfterMs
    if (problem === undefined || (nowMs < identity.validBeforeMs && !this.#isUsable() && isSooner)) this.#apply(identity, nowMs)
    if (problem !== undefined)
      throw new MeshError('unavailable', `the agent signed a leaf that ${problem}: set the clock of this host, or the agent's`)
  }

  async #sign(uri: string): Promise<ProxyIdentity> {
    const key = await createKey()
    const { agent, proxyId, service } = this.#options
    const partition = otherPartition(partitionOfId(uri), defaultPartition)
    const answer = await agent.put(
      internalApi.sign(proxyId),
      encode(SignRequest, { csr: createCsr(key, uri), service, partition }),
      this.#abort.signal,
    )
    const signed = decode(SignResponse, answer)
    if (!signed.ok)
      throw new MeshError('invalid', `the agent's response is not a signed leaf: ${signed.issues[0]?.path} ${signed.issues[0]?.message}`)
    const identity = identityOf(signed.value.certPem, key)
    const problem = problemOf(identity, uri)
    if (problem !== undefined) throw new MeshError('invalid', `the agent signed a leaf that ${problem}`)
    return identity
  }

  #apply(identity: ProxyIdentity, receivedMs?: number): void {
    if (this.#abort.signal.aborted) return
    this.#identity = identity
    this.#chain = readBundle([identity.certPem])
    this.#renewalWanted = false
    this.#renewAtMs = renewalTime(identity, 0.6 + 0.3 * this.#random(), receivedMs)
    this.#watchUntil(identity, this.#renewAtMs)
    this.#options.onLeaf(identity)
  }

  /**
   * Requests a new certificate at `renewAtMs`, or when this one has expired because the machine slept, its clock was changed, or renewals
   * failed.
   */
  #watchUntil(identity: ProxyIdentity, renewAtMs: number): void {
    const due = () => {
      const { problem } = this
      if (problem === undefined) {
        this.#renewalWanted = true
        this.#watchUntil(identity, identity.validBeforeMs)
      } else
        this.#options.logger.error(
          { problem },
          'the leaf certificate is expired or not yet valid; calls fail until the agent has signed a new one',
        )
      // A retry may already be scheduled.
      if (this.#dueMs === Infinity) this.#renewIn(0)
    }
    this.#watch?.cancel()
    this.#watch = whenDue(this.#clock, () => untilRenewal(identity, renewAtMs, this.#clock.nowMs()), due)
  }
}

/** Parses a certificate and its key. Throws if either is invalid. */
export function identityOf(certPem: string, key: KeyObject): ProxyIdentity {
  const leaf = new X509Certificate(certPem)
  return {
    uri: spiffeUriOf(leaf) ?? '',
    certPem,
    keyPem: key.export({ type: 'sec1', format: 'pem' }),
    generation: createHash('sha256').update(leaf.raw).digest('hex'),
    validAfterMs: Date.parse(leaf.validFrom),
    validBeforeMs: Date.parse(leaf.validTo),
  }
}

/** Why a certificate cannot be used by this proxy. Undefined if it can. */
function problemOf(identity: ProxyIdentity, uri: string): string | undefined {
  if (identity.uri !== uri || uri === '') return 'has another SPIFFE id'
  const leaf = new X509Certificate(identity.certPem)
  const key = createPublicKey(createPrivateKey(identity.keyPem))
  return leaf.publicKey.equals(key) ? undefined : 'has another public key'
}
