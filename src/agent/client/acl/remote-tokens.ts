/**
 * Caches the rules of the tokens that requests on this host use. One long poll for these tokens is always open at a server, so that a
 * change takes effect here at once. Each response confirms the cached rules. A token that was not confirmed within the TTL is fetched
 * again.
 */
import { LRUCache } from 'lru-cache'
import { pause } from '../../../lib/time/abort.ts'
import { Backoff } from '../../../lib/time/backoff.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { ClusterClock } from '../../../lib/time/cluster-clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { nodeApi } from '../../../wire/cluster/node-link.ts'
import { maxTokensAsked, TokenAnswer, type ClusterAcl, type TokenQuestion, type TokenRules } from '../../../wire/cluster/token-rules.ts'
import type { TokenCache } from './token-cache.ts'
import type { ServerLink } from '../link/server-link.ts'

export interface KnownToken {
  readonly rules: TokenRules
  /** When a server last confirmed the rules, on the monotonic clock. */
  confirmedMs: number
}

export interface RemoteTokensOptions {
  link: Pick<ServerLink, 'isUp' | 'onChange' | 'call'>
  clock: Clock
  clusterClock: ClusterClock
  logger: Logger
  /** How long cached rules are valid without a confirmation. */
  ttlMs: number
  /** The cluster's ACL settings as stored before this start, if any. */
  cluster: ClusterAcl | undefined
  keptTokens?: TokenCache | undefined
  /** Called when open requests and streams must be authorized again. */
  onChange: (cluster: ClusterAcl | undefined) => void
}

const maxKnown = 1024
/** How long a refused token is cached. This is short, because the token may be created at any moment. */
const refusedMs = 5000
/** How long a request waits for a server to resolve its token. */
const askMs = 5000
/** Grace period after the TTL, because a request may be authorized again once its body has arrived. */
const requestMs = 5000
/** After a failure, requests with known tokens do not wait for a server for this long. */
const retryMs = 2000
/** How often open requests are authorized again while no server is reachable. */
const judgeEveryMs = 3_600_000
/** Duration of the long poll when no token is cached and it watches only the ACL mode. */
const quietMs = 300_000
/** New tokens are batched for this long before the long poll is restarted to include them. */
const gatherMs = 100
/** Lower limit of the confirmation interval of a token, however short the TTL is. */
const minCycleMs = 2000
/** How often unchanged tokens are written to disk, to update their confirmation time there. */
const saveEveryMs = 600_000

export class RemoteTokens {
  readonly #options: RemoteTokensOptions
  readonly #known = new LRUCache<string, KnownToken>({ max: maxKnown })
  /** Refused tokens have a separate cache, so that guessed secrets do not evict valid tokens. */
  readonly #refused = new LRUCache<string, KnownToken>({ max: maxKnown })
  /** Tokens of requests that arrived while ACLs were off. Those requests may still be open when ACLs are turned on. */
  readonly #expected = new LRUCache<string, true>({ max: maxTokensAsked })
  readonly #wanted = new Set<string>()
  readonly #backoff = new Backoff({ firstMs: 500, maxMs: 15_000, jitter: 0.5 })
  /** Time between two confirmations of a token. */
  readonly #cycleMs: number
  #cluster: ClusterAcl | undefined
  #next: Promise<void> | undefined
  #asking: Promise<void> = Promise.resolve()
  #failedMs = -Infinity
  #savedMs = -Infinity
  /**
   * The cluster clock minus the server's time in its last response. Token expiry subtracts this offset, so that it follows the server's
   * clock even after that clock was set back.
   */
  #leadMs = 0
  /** When `down_policy` is next applied to open requests, unless a server responds first. */
  #judgeAtMs: number
  #isGathering = false
  #closed = false
  /** Aborts the long poll or the backoff that `#watch` is waiting for. */
  #waiting = new AbortController()

  constructor(options: RemoteTokensOptions) {
    this.#options = options
    this.#cluster = options.cluster
    this.#cycleMs = Math.max(options.ttlMs, minCycleMs)
    this.#judgeAtMs = this.#endOfTtl()
  }

  get cluster(): ClusterAcl | undefined {
    return this.#cluster
  }

  /** Resolves once a server has reported the cluster's ACL mode, or the attempt to ask has failed. */
  async start(): Promise<void> {
    const { link } = this.#options
    const listening = link.onChange(() => link.isUp && this.#waiting.abort())
    await this.#question([], 0).catch(() => {})
    void this.#watch().finally(() => listening.close())
  }

  close(): void {
    this.#closed = true
    this.#waiting.abort()
  }

  get(secret: string): KnownToken | undefined {
    return this.#known.get(secret) ?? this.#refused.get(secret) ?? this.#restored(secret)
  }

  /** Loads a token from the disk cache, only while no server responds. The token counts as past its TTL, so `down_policy` must extend it. */
  #restored(secret: string): KnownToken | undefined {
    const { keptTokens, link, clock, ttlMs } = this.#options
    const kept = link.isUp && !this.isFailing ? undefined : keptTokens?.get(secret)
    if (kept === undefined) return undefined
    // A clock that was set back must not make the entry look fresh.
    const ageMs = Math.abs(clock.nowMs() - kept.confirmedAtMs)
    const token = { rules: kept.rules, confirmedMs: this.#nowMs() - Math.max(ageMs, ttlMs + requestMs) }
    this.#known.set(secret, token)
    return token
  }

  #save(): void {
    const { keptTokens, clock } = this.#options
    this.#savedMs = this.#nowMs()
    keptTokens?.save(
      [...this.#known.entries()].map(([secret, token]) => [
        secret,
        { rules: token.rules, confirmedAtMs: clock.nowMs() - this.ageMs(token) },
      ]),
    )
  }

  ageMs({ confirmedMs }: KnownToken): number {
    return this.#nowMs() - confirmedMs
  }

  isExpired({ expirationTime }: TokenRules): boolean {
    return expirationTime !== undefined && !(this.#options.clusterClock.nowMs() - this.#leadMs < Date.parse(expirationTime))
  }

  /** Whether a new request may use the cached entry without asking a server. */
  isFresh(token: KnownToken): boolean {
    const { ttlMs } = this.#options
    return this.ageMs(token) < (token.rules.refusal === undefined ? ttlMs : Math.min(refusedMs, ttlMs))
  }

  /** Whether the entry still applies to requests that arrived while it was fresh. */
  isValid(token: KnownToken): boolean {
    return this.ageMs(token) < this.#options.ttlMs + requestMs
  }

  /** Whether the last call to a server failed within `retryMs`. */
  get isFailing(): boolean {
    return this.#nowMs() - this.#failedMs < retryMs
  }

  /** Remembers a token while ACLs are off. If they are turned on, its rules are fetched before open requests are authorized again. */
  expect(secret: string): void {
    this.#expected.set(secret, true)
  }

  /** Fetches a token's rules. Tokens that are requested during a call are batched into the next one. A failure leaves the cache unchanged. */
  ask(secret: string): Promise<void> {
    this.#wanted.add(secret)
    return (this.#next ??= this.#asking.then(() => {
      this.#next = undefined
      return (this.#asking = this.#askWanted())
    }))
  }

  async #askWanted(): Promise<void> {
    const secrets = [...this.#wanted]
    this.#wanted.clear()
    const before = this.#known.size
    // `#watch` logs failures.
    await this.#questions(secrets).catch(() => {})
    if (this.#known.size > before) this.#gather()
  }

  /** Restarts the long poll after a short delay, so that it includes the new tokens. */
  #gather(): void {
    if (this.#isGathering) return
    this.#isGathering = true
    this.#options.clock.after(gatherMs, () => {
      this.#isGathering = false
      this.#waiting.abort()
    })
  }

  async #watch(): Promise<void> {
    const { logger, link } = this.#options
    let isTold = false
    while (!this.#closed) {
      this.#waiting = new AbortController()
      const { signal } = this.#waiting
      try {
        await this.#questions(this.#due())
        const secrets = [...this.#known.keys()].slice(0, maxTokensAsked)
        await this.#question(secrets, secrets.length === 0 ? quietMs : (this.#cycleMs * 5) / 8, signal)
        this.#backoff.reset()
        isTold = false
      } catch (error) {
        if (signal.aborted) continue
        if (!isTold && link.isUp) logger.warn({ error: messageOf(error) }, 'no server is available to resolve tokens; retrying')
        isTold = link.isUp
        this.#judgeOpen()
        // A reconnect of the link aborts this pause.
        await pause(this.#options.clock, link.isUp ? this.#backoff.nextMs() : this.#judgeAtMs - this.#nowMs(), signal)
      }
    }
  }

  /** Returns the tokens to fetch before the next long poll, because that poll would confirm them too late, or not at all. */
  #due(): string[] {
    return [...this.#known.entries()].flatMap(([secret, token]) => (this.ageMs(token) > this.#cycleMs / 4 ? [secret] : []))
  }

  /**
   * Authorizes open requests again during an outage: after the TTL, and then periodically, because cached rules are extended only for a
   * limited time.
   */
  #judgeOpen(): void {
    if (this.#nowMs() < this.#judgeAtMs) return
    this.#judgeAtMs = this.#nowMs() + judgeEveryMs
    this.#options.onChange(this.#cluster)
  }

  #endOfTtl(): number {
    return this.#nowMs() + this.#options.ttlMs + requestMs
  }

  async #questions(secrets: readonly string[]): Promise<void> {
    for (let i = 0; i < secrets.length; i += maxTokensAsked) await this.#question(secrets.slice(i, i + maxTokensAsked), 0)
  }

  async #question(secrets: readonly string[], waitMs: number, signal?: AbortSignal): Promise<void> {
    const question: TokenQuestion = {
      tokens: secrets.map(secret => ({ secret, version: this.#known.peek(secret)?.rules.version ?? '' })),
      cluster: this.#cluster,
      waitMs: Math.round(waitMs),
    }
    signal?.throwIfAborted()
    try {
      const reply = await this.#options.link.call(nodeApi.token, Buffer.from(JSON.stringify(question)), {
        signal,
        timeoutMs: waitMs + askMs,
      })
      const answer = TokenAnswer.parse(JSON.parse(reply.toString()))
      if (answer.tokens.length !== secrets.length)
        throw new MeshError('unavailable', 'the server response does not match the requested tokens')
      this.#apply(secrets, answer)
    } catch (error) {
      if (!signal?.aborted) this.#failedMs = this.#nowMs()
      throw error
    }
  }

  #apply(secrets: readonly string[], { cluster, tokens, nowMs: serverMs }: TokenAnswer): void {
    const { clusterClock } = this.#options
    clusterClock.set(serverMs)
    this.#leadMs = serverMs === undefined ? 0 : clusterClock.nowMs() - serverMs
    const nowMs = this.#nowMs()
    this.#judgeAtMs = this.#endOfTtl()
    this.#failedMs = -Infinity
    let isChanged = JSON.stringify(cluster) !== JSON.stringify(this.#cluster)
    let isUnsaved = nowMs - this.#savedMs >= saveEveryMs
    this.#cluster = cluster
    tokens.forEach((rules, i) => {
      const secret = secrets[i]!
      const before = this.#known.peek(secret)
      if (rules === null) {
        if (before) before.confirmedMs = nowMs
        return
      }
      // A token that was refused and now exists also counts as a change.
      if (before || (rules.refusal === undefined && this.#refused.has(secret))) isChanged = true
      if (before || rules.refusal === undefined) isUnsaved = true
      const [from, to] = rules.refusal === undefined ? [this.#refused, this.#known] : [this.#known, this.#refused]
      from.delete(secret)
      to.set(secret, { rules, confirmedMs: nowMs })
    })
    if (isUnsaved) this.#save()
    if (isChanged) void this.#learnExpected().then(() => this.#options.onChange(this.#cluster))
  }

  async #learnExpected(): Promise<void> {
    if (this.#cluster?.mode === 'off' || this.#expected.size === 0) return
    const secrets = [...this.#expected.keys()]
    this.#expected.clear()
    await this.#question(secrets, 0).catch(() => {})
  }

  #nowMs(): number {
    return this.#options.clock.monotonicMs()
  }
}
