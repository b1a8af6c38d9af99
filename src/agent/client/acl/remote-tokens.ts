/**
 * What the tokens of this host's requests may do, as its servers say. One question about the tokens in use always waits at a server, so that a change
 * counts here at once; each answer confirms them. A token that was not confirmed for longer than the ttl is asked for again.
 */
import { LRUCache } from 'lru-cache'
import { pause } from '../../../lib/time/abort.ts'
import { Backoff } from '../../../lib/time/backoff.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { ClusterClock } from '../../../lib/time/cluster-clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { nodeApi } from '../../../wire/node-link.ts'
import { maxTokensAsked, TokenAnswer, type ClusterAcl, type TokenQuestion, type TokenRules } from '../../../wire/token-rules.ts'
import type { TokenCache } from './token-cache.ts'
import type { ServerLink } from '../link/server-link.ts'

export interface KnownToken {
  readonly rules: TokenRules
  /** When a server last said so, on the monotonic clock. */
  confirmedMs: number
}

export interface RemoteTokensOptions {
  link: Pick<ServerLink, 'isUp' | 'onChange' | 'call'>
  clock: Clock
  clusterClock: ClusterClock
  logger: Logger
  /** How long an answer counts. */
  ttlMs: number
  /** What the cluster said before this start, if that is known. */
  cluster: ClusterAcl | undefined
  keptTokens?: TokenCache | undefined
  /** Called when requests and streams have to be judged anew. */
  onChange: (cluster: ClusterAcl | undefined) => void
}

const maxKnown = 1024
/** For how long a refusal counts: the token may be created meanwhile. */
const refusedMs = 5000
/** A request waits this long for an answer about its token. */
const askMs = 5000
/** A request may be judged again after its body has arrived. */
const requestMs = 5000
/** After a failure, requests with known tokens do not wait for a server for this long. */
const retryMs = 2000
/** How often open requests are judged while no server answers. */
const judgeEveryMs = 3_600_000
/** How long a question may wait at the server if it is about the mode alone. */
const quietMs = 300_000
/** Tokens that become known within this time get into the waiting question together. */
const gatherMs = 100
/** The shortest time between two questions about the same token, however short the ttl is. */
const minCycleMs = 2000
/** Tokens that stay the same are written this often, for the time of their confirmation. */
const saveEveryMs = 600_000

export class RemoteTokens {
  readonly #options: RemoteTokensOptions
  readonly #known = new LRUCache<string, KnownToken>({ max: maxKnown })
  /** Apart from the others, so that guessed secrets do not displace them. */
  readonly #refused = new LRUCache<string, KnownToken>({ max: maxKnown })
  /** Tokens of requests that came while ACLs were off. Some requests may still be open when that changes. */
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
  /** The cluster clock minus the time in the last answer. A server decides on its tokens even after its clock was set back. */
  #leadMs = 0
  /** When open requests are judged by `down_policy`, unless a server answers before. */
  #judgeAtMs: number
  #isGathering = false
  #closed = false
  /** Ends the question or the pause that the loop is waiting for. */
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

  /** Resolves when a server has told the mode of the cluster, or could not be asked. */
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

  /** A token from before this start. It counts only as one that is extended, and only while no server answers. */
  #restored(secret: string): KnownToken | undefined {
    const { keptTokens, link, clock, ttlMs } = this.#options
    const kept = link.isUp && !this.isFailing ? undefined : keptTokens?.get(secret)
    if (kept === undefined) return undefined
    // A clock that was set back must not make the token young again.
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

  /** Requests need not wait for a server. */
  isFresh(token: KnownToken): boolean {
    const { ttlMs } = this.#options
    return this.ageMs(token) < (token.rules.refusal === undefined ? ttlMs : Math.min(refusedMs, ttlMs))
  }

  /** The answer counts for requests that had it when they came. */
  isValid(token: KnownToken): boolean {
    return this.ageMs(token) < this.#options.ttlMs + requestMs
  }

  /** The last question failed a moment ago. */
  get isFailing(): boolean {
    return this.#nowMs() - this.#failedMs < retryMs
  }

  /** The token is asked for if ACLs are turned on, before open requests are judged. */
  expect(secret: string): void {
    this.#expected.set(secret, true)
  }

  /** Asks a server. Tokens that are wanted meanwhile share the next question. Without an answer nothing changes. */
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
    // The loop logs failures.
    await this.#questions(secrets).catch(() => {})
    if (this.#known.size > before) this.#gather()
  }

  /** Starts the waiting question again, with the tokens that are new. */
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
        // The link tells when it is up again.
        await pause(this.#options.clock, link.isUp ? this.#backoff.nextMs() : this.#judgeAtMs - this.#nowMs(), signal)
      }
    }
  }

  /** Tokens that the waiting question would confirm too late, or not at all. */
  #due(): string[] {
    return [...this.#known.entries()].flatMap(([secret, token]) => (this.ageMs(token) > this.#cycleMs / 4 ? [secret] : []))
  }

  /** After the ttl, and then now and then: what was decided before counts for a limited time. */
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
      // Also when a token that was refused exists by now.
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
