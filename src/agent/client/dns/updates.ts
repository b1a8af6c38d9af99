/**
 * Fetches DNS names from a server and keeps the cached ones up to date with one long poll. After a failed call, a new session starts by
 * sending the versions of the cached names, and the server returns only those that differ. Without a server, the cache stays unchanged.
 */
import { randomUUID } from 'node:crypto'
import { Backoff } from '../../../lib/time/backoff.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import {
  NamesReply,
  namesCallLimits,
  parseNameAnswer,
  parseNameKey,
  volatileKinds,
  type ListChange,
  type NameKind,
  type NamesCall,
} from '../../../wire/dns/remote-names.ts'
import { nodeApi } from '../../../wire/cluster/node-link.ts'
import { NameCache, type CachedName } from './answer-cache.ts'
import type { ServerLink } from '../link/server-link.ts'

export interface NameUpdatesOptions {
  link: ServerLink
  /** The token whose permissions decide which names are visible. */
  defaultToken: () => string
  usesLoopbackDns?: boolean
  clock: Clock
  logger: Logger
}

/** Shorter than the 5 s after which a DNS client retries. */
const askTimeoutMs = 2500
const maxWaiting = 4096
/** After this long without a server, lookups of uncached names fail at once. Until then, they wait for a connection to another server. */
const hopefulMs = 2000
/** Shorter outages are not logged. */
const outageLogMs = 3000

type Named = Pick<CachedName, 'value'>

interface Waiting {
  promise: Promise<Named>
  resolve: (name: Named) => void
  reject: (error: MeshError) => void
  timer: Timer
}

export class NameUpdates {
  readonly #options: NameUpdatesOptions
  readonly #backoff = new Backoff({ firstMs: 50, maxMs: 5000, jitter: 0.5 })
  readonly #waiting = new Map<string, Waiting>()
  /** The names in `#waiting` that have not been requested from a server yet. */
  readonly #queue = new Set<string>()
  #dropped: string[] = []
  #token: string
  /** Undefined while no server watches the names. */
  #session: string | undefined
  #isAsking = false
  #running = new AbortController()
  #closed = false
  /** Set during an outage: when a server was last heard, and when the outage was noticed, in monotonic ms. */
  #outage: { heardMs: number; noticedMs: number } | undefined
  #outageLog: Timer | undefined
  #isOutageLogged = false
  #problem = ''
  readonly cache = new NameCache(key => this.#dropped.push(key))

  constructor(options: NameUpdatesOptions) {
    this.#options = options
    this.#token = options.defaultToken()
    const startMs = options.clock.monotonicMs()
    this.#outage = { heardMs: startMs, noticedMs: startMs }
    // Deferred so that the disk cache is loaded first, because the server must watch those names, too.
    setImmediate(() => void this.#run())
  }

  /** Maximum age of the cached names; 0 while a server is watching them. */
  get ageMs(): number {
    return this.#outage ? this.#options.clock.monotonicMs() - this.#outage.heardMs : 0
  }

  /** Records that the cache was loaded with names that a server confirmed `ageMs` ago. */
  restored(ageMs: number): void {
    if (this.#outage) this.#outage.heardMs = this.#options.clock.monotonicMs() - ageMs
  }

  /** Clears the cache if the default token has changed, because it decides which names are visible. Call this before each reply. */
  checkToken(): void {
    const token = this.#options.defaultToken()
    if (token === this.#token) return
    this.#token = token
    this.cache.clear()
    this.#restart()
  }

  /** Fetches a name from a server. Without a server, returns the cached value, or rejects with `unavailable` if there is none. */
  ask(key: string): Promise<Named> {
    const known = this.#waiting.get(key)
    if (known) return known.promise
    if (this.#isHopeless()) return this.#unasked(key, 'no server answers')
    if (this.#waiting.size >= maxWaiting) return this.#unasked(key, 'too many pending name lookups')
    const { promise, resolve, reject } = deferred<Named>()
    const timer = this.#options.clock.after(askTimeoutMs, () => this.#fail([key], 'the server did not answer in time'))
    this.#waiting.set(key, { promise, resolve, reject, timer })
    this.#queue.add(key)
    // Names that are requested in the same event loop turn share one call.
    setImmediate(() => void this.#ask())
    return promise
  }

  close(): void {
    this.#closed = true
    this.#outageLog?.cancel()
    this.#running.abort()
    this.#fail([...this.#waiting.keys()], 'the agent is stopping')
  }

  async #run(): Promise<void> {
    while (!this.#closed) {
      this.#running = new AbortController()
      const { signal } = this.#running
      try {
        await this.#begin(signal)
        this.#backoff.reset()
        while (await this.#watch(signal)) this.#found()
      } catch (error) {
        if (!this.#closed && !signal.aborted) this.#lost(error)
      }
      this.#session = undefined
      if (!this.#closed) await this.#pause()
    }
  }

  /** Starts a session: sends the cached names to a server, most recently used first, and applies the changes that it returns. */
  async #begin(signal: AbortSignal): Promise<void> {
    const session = randomUUID()
    const begin = { token: this.#token, usesLoopbackDns: this.#options.usesLoopbackDns }
    const keys = this.cache.keys()
    this.#dropped = []
    for (let at = 0; at === 0 || at < keys.length; at += namesCallLimits.names) {
      const ask = keys.slice(at, at + namesCallLimits.names).map((key): [string, string] => [key, this.cache.get(key)?.version ?? ''])
      const reply = await this.#call({ session, ask, ...(at === 0 && { begin }) }, signal)
      if (!reply.isKnown) throw new MeshError('unavailable', 'the server closed the session')
      this.#apply(session, reply)
    }
    this.#session = session
    this.#found()
    void this.#ask()
  }

  async #watch(signal: AbortSignal): Promise<boolean> {
    const session = this.#session!
    const reply = await this.#call({ session, watch: true }, signal, namesCallLimits.watchMs + askTimeoutMs)
    if (reply.isKnown) this.#apply(session, reply)
    return reply.isKnown
  }

  /** Fetches the queued names. Only one call runs at a time, so that the server sees evictions and requests in the order they happened. */
  async #ask(): Promise<void> {
    if (this.#isAsking || this.#session === undefined || this.#queue.size === 0) return
    this.#isAsking = true
    const session = this.#session
    const keys = [...this.#queue].slice(0, namesCallLimits.names)
    for (const key of keys) this.#queue.delete(key)
    const drop = this.#dropped
    this.#dropped = []
    try {
      const reply = await this.#call({ session, ask: keys.map(key => [key, '']), drop }, this.#running.signal)
      if (reply.isKnown) {
        this.#apply(session, reply)
        this.#fail(keys, 'the server returned no result for it')
      } else this.#restart()
    } catch (error) {
      if (!(error instanceof MeshError && error.code === 'unavailable')) this.#fail(keys, messageOf(error))
      // The server may or may not have processed the call, so start a new session.
      this.#restart()
    }
    // Unanswered names are requested again in the next session, which may be with another server.
    for (const key of keys) if (this.#waiting.has(key)) this.#queue.add(key)
    this.#isAsking = false
    void this.#ask()
  }

  async #call(call: Partial<NamesCall> & { session: string }, signal: AbortSignal, timeoutMs = askTimeoutMs): Promise<NamesReply> {
    const answer = await this.#options.link.call(nodeApi.dns, Buffer.from(JSON.stringify(call)), { signal, timeoutMs })
    return NamesReply.parse(JSON.parse(answer.toString('utf8')))
  }

  #apply(session: string, { names }: NamesReply): void {
    for (const answer of names) {
      const { key, revision } = answer
      const known = this.cache.get(key)
      // The responses to two calls may arrive out of order.
      const isNews = known?.session !== session || known.revision < revision
      const name = isNews ? this.#learn(answer, session, known) : known
      const waiting = this.#waiting.get(key)
      if (!waiting || !name) continue
      this.#forget(key)
      waiting.resolve(name)
    }
  }

  /** Applies one answer to the cache. Returns undefined if the answer cannot be used. */
  #learn(answer: NamesReply['names'][number], session: string, known: CachedName | undefined): Named | undefined {
    const { key, version, revision } = answer
    const subject = parseNameKey(key)
    if (!subject) return undefined
    if (answer.change && known?.version !== answer.change.of) {
      // This delta applies to a version that has not arrived yet, or was evicted from the cache.
      if (!this.#dropped.includes(key)) this.#queue.add(key)
      setImmediate(() => void this.#ask())
      return undefined
    }
    const next =
      known && answer.change
        ? changed(known, answer.change, subject.kind)
        : answer.value === undefined
          ? undefined
          : whole(answer.value, subject.kind)
    if (!next) return known && Object.assign(known, { session, revision })
    const name = { ...next, version, session, revision }
    // Names that are fetched for every query are cached only as a fallback for outages, so an empty result is not stored.
    return name.value === null && volatileKinds.has(subject.kind) ? name : this.cache.set(key, name)
  }

  /** Aborts the current session; `#run` starts a new one. */
  #restart(): void {
    this.#session = undefined
    this.#running.abort()
  }

  #fail(keys: readonly string[], why: string): void {
    for (const key of keys) {
      const waiting = this.#waiting.get(key)
      if (!waiting) continue
      this.#forget(key)
      this.#unasked(key, why).then(waiting.resolve, waiting.reject)
    }
  }

  #forget(key: string): void {
    this.#waiting.get(key)?.timer.cancel()
    this.#waiting.delete(key)
    this.#queue.delete(key)
  }

  async #unasked(key: string, why: string): Promise<Named> {
    const known = this.cache.get(key)
    if (known) return known
    throw new MeshError('unavailable', `${why}, and ${key} is not cached`)
  }

  #isHopeless(): boolean {
    const { link, clock } = this.#options
    return !link.isUp && this.#outage !== undefined && clock.monotonicMs() - this.#outage.noticedMs > hopefulMs
  }

  #found(): void {
    this.#outage = undefined
    this.#problem = ''
    this.#outageLog?.cancel()
    this.#outageLog = undefined
    if (this.#isOutageLogged) this.#options.logger.info({ names: this.cache.size }, 'DNS cache updates from a server have resumed')
    this.#isOutageLogged = false
  }

  #lost(error: unknown): void {
    const { clock, logger, link } = this.#options
    const nowMs = clock.monotonicMs()
    this.#outage ??= { heardMs: link.lastHeardMs ?? nowMs, noticedMs: nowMs }
    const problem = messageOf(error)
    if (link.isUp && problem !== this.#problem) logger.warn({ error: problem }, 'no DNS cache updates from the server; retrying')
    this.#problem = problem
    if (this.#outageLog) return
    this.#outageLog = clock.after(outageLogMs, () => {
      this.#isOutageLogged = true
      logger.warn(
        { names: this.cache.size, ageMs: Math.round(this.ageMs) },
        'no server answers: DNS serves cached names, and returns SERVFAIL for others',
      )
    })
  }

  /** Waits for the backoff before the next attempt, or until a connection to a server opens. */
  #pause(): Promise<void> {
    const { link, clock } = this.#options
    return new Promise(resolve => {
      const end = () => {
        timer.cancel()
        listening.close()
        resolve()
      }
      const timer = clock.after(this.#backoff.nextMs(), end)
      const listening = link.onChange(() => {
        if (link.isUp) end()
      })
    })
  }
}

type Learned = Pick<CachedName, 'value' | 'length'>

function whole(value: unknown, kind: NameKind): Learned {
  return { value: parseNameAnswer(kind, value), length: JSON.stringify(value).length }
}

/** Applies a delta to a cached list, reusing the unchanged items. The returned length is an estimate. */
function changed({ value, length }: CachedName, { parts }: ListChange, kind: NameKind): Learned {
  const before: unknown[] = Array.isArray(value) ? value : []
  const after = parts.flatMap(part =>
    'insert' in part ? (parseNameAnswer(kind, part.insert) as unknown[]) : before.slice(part[0], part[0] + part[1]),
  )
  return { value: after as Learned['value'], length: Math.ceil((length / Math.max(1, before.length)) * after.length) }
}

function deferred<T>(): { promise: Promise<T>; resolve: (value: T) => void; reject: (error: MeshError) => void } {
  let resolve!: (value: T) => void
  let reject!: (error: MeshError) => void
  const promise = new Promise<T>((yes, no) => {
    resolve = yes
    reject = no
  })
  return { promise, resolve, reject }
}
