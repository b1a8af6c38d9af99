/**
 * Receives the snapshot stream of a proxy from its agent (wire/snapshots/snapshot-reader.ts).
 * After an invalid line or a timeout the stream is opened again with backoff, and the last complete snapshot stays in use. The agent
 * sends a `sync` every few seconds, so a dead connection is noticed.
 */
import { randomUUID } from 'node:crypto'
import type { ClientRequest, IncomingMessage } from 'node:http'
import { setTimeout as delay } from 'node:timers/promises'
import { Backoff } from '../../lib/time/backoff.ts'
import { systemClock } from '../../lib/clock.ts'
import { ClusterClock } from '../../lib/time/cluster-clock.ts'
import { MeshError, messageOf, type ErrorCode } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import type { Asks, Resource, SyncMarker } from '../../mesh/snapshot/snapshot.ts'
import { confirmsHeader, heldRevisionHeader, internalApi, snapshotHeartbeatMs, staleCacheSuffix } from '../../wire/proxies/internal-api.ts'
import { nameChange, namesHeaders } from '../../wire/snapshots/name-subscriptions.ts'
import { deltasHeader } from '../../wire/snapshots/snapshot-deltas.ts'
import { decodeChange, SnapshotReader } from '../../wire/snapshots/snapshot-reader.ts'
import { readText, type InternalClient } from '../../api-client/internal-client.ts'
import { AgentWait } from './agent-wait.ts'
import type { ProxyCache } from './cache.ts'

/** The stream is considered dead after this time without data. */
const silenceMs = snapshotHeartbeatMs * 5

export interface SnapshotClientOptions {
  agent: InternalClient
  proxyId: string
  logger: Logger
  /** Called with a complete snapshot: for the first sync of each connection, and for each later one that changed something. */
  onSnapshot: (resources: ReadonlyMap<string, Resource>, revision: number) => void
  /** Called with the first snapshot of each connection. If it returns a problem, the snapshot is not used and the connection is retried. */
  refuses?: ((resources: ReadonlyMap<string, Resource>, sync: SyncMarker) => string | undefined) | undefined
  /** Called for every sync, also without changes. */
  onSync?: ((asks: Asks | undefined) => void) | undefined
  /** Called when the client agent of this host reaches a server again. */
  onServersReturned?: (() => void) | undefined
  /** Called when the agent does not know this proxy. */
  onUnknown?: (() => void) | undefined
  /** Called when the agent refuses the token. */
  onRefused?: ((error: MeshError) => void) | undefined
  /** Returns the expiry of the proxy's certificate, which is logged when the connection is lost. Returns undefined if the proxy has no plan. */
  validUntil?: (() => { certificateUntil?: string } | undefined) | undefined
  /** The names to subscribe to. Called for each connection and each `resubscribe`. */
  names?: () => readonly string[]
  /** Whether the plan has the agent's answer for a name. */
  isAnswered?: (name: string) => boolean
  /** How long `resubscribe` has to wait before it asks the agent. */
  namesWaitMs?: () => number
  /** The revision of the plan in use. */
  revision?: () => number | undefined
  /**
   * Returns whether the last snapshot is in force. The agent asks for that confirmation after a revocation. Without this option, the client
   * never confirms.
   */
  isApplied?: () => boolean
  cache?: Pick<ProxyCache, 'settle'> | undefined
  /** Further headers of each request. */
  headers?: () => Record<string, string>
  backoff?: Backoff
}

/** A shorter outage of the servers is not logged. */
const outageLogMs = 10_000

/** Explains an error response to the snapshot request. A Consul agent is recognized by its 404 for an unknown path. */
function refusal(status: number | undefined, text: string, proxyId: string): { problem: string; code?: ErrorCode } {
  if (status === 403) {
    const problem = `the agent refuses the token of this proxy, which needs service:write for its service: ${text.trim().slice(0, 300)}`
    return { problem, code: 'permission-denied' }
  }
  if (status !== 404) return { problem: `the agent answered ${status}` }
  if (text.startsWith('Invalid URL path'))
    return {
      problem: 'the agent is not an isthmus agent: run this proxy beside one, or an Envoy beside a Consul agent',
      code: 'unsupported',
    }
  return { problem: `${proxyId} is not registered with the agent: register it`, code: 'not-found' }
}

/** An error, and when the failed attempt began (monotonic). */
export interface Failure {
  error: MeshError
  beganMs: number
}

export class SnapshotClient {
  readonly clusterClock = new ClusterClock(systemClock)
  readonly #options: SnapshotClientOptions
  readonly #backoff: Backoff
  #wasDown = false
  readonly #wait = new AgentWait(() => this.retryNow())
  readonly #process = randomUUID().slice(0, 13)
  readonly #abort = new AbortController()
  /**
   * The agent asks the proxy to confirm that a snapshot is in force. `#ask` is the unanswered `asks.confirm` of the last `sync` line, and
   * `#answering` is the request whose confirmation is in flight.
   */
  #ask: string | undefined
  #answering: string | undefined
  #syncRevision = 0
  /** Scripts and controllers make changes in series, and a new connection for each confirmation would cost the server a TLS handshake. */
  #confirming: InternalClient | undefined
  #request: ClientRequest | undefined
  /**
   * The stream that `resubscribe` is replacing. It stays open until the new one has begun, because an agent assumes that a proxy has
   * stopped when all its streams have ended.
   */
  #replaced: ClientRequest | undefined
  /** The names that the current stream subscribes to, including a change that is still in flight. */
  #names: ReadonlySet<string> = new Set()
  /** The agent's key for changing the names of the current stream. Undefined while the stream accepts no change. */
  #namesKey: string | undefined
  /**
   * Resolves when the current attempt has succeeded or failed. An attempt is a new stream up to its first snapshot, or a change of the
   * subscribed names.
   */
  #attempt: Promise<void> = Promise.resolve()
  #settleAttempt: (() => void) | undefined
  #resubscribed: Promise<void> | undefined
  #retry: NodeJS.Timeout | undefined
  #silence: NodeJS.Timeout | undefined
  #closed = false
  /** When the cluster last confirmed the snapshot (monotonic). Undefined before the first. */
  confirmedMs: number | undefined
  /** True if the agent is a client agent, so that certificates are signed on another host. */
  isOfClient = false
  #areServersAway = false
  #isOutageLogged = false
  #wasConnected = false
  connected = false
  /** Why there is no connection to the agent. */
  problem = 'not connected yet'
  /** Set if the last attempt failed for a reason that waiting does not resolve. Retries continue, because an operator may fix it. */
  permanentError: Failure | undefined
  /** The agent has accepted the current request. */
  isReceiving = false

  constructor(options: SnapshotClientOptions) {
    this.#options = options
    this.#backoff = options.backoff ?? new Backoff({ firstMs: 200, maxMs: 10_000, jitter: 0.5 })
  }

  start(names = this.#options.names?.() ?? []): void {
    const { agent, proxyId, onUnknown, onRefused, revision, isApplied } = this.#options
    const beganMs = performance.now()
    this.#retry = this.#namesKey = undefined
    this.#names = new Set(names)
    this.#beginAttempt()
    const end = (problem: string, code?: ErrorCode, isDown = false) => {
      if (this.#request !== request) return
      this.#request = this.#namesKey = undefined
      request.destroy()
      this.#confirming?.close()
      this.isReceiving = false
      this.permanentError = code && { error: new MeshError(code, problem), beganMs }
      this.#lost(problem, isDown)
      this.#endAttempt()
    }
    const request = agent.stream(
      internalApi.snapshot(proxyId),
      answer => {
        this.#wait.end()
        if (answer.statusCode === 200) return this.#follow(answer, end)
        readText(answer).then(
          text => {
            const { problem, code } = refusal(answer.statusCode, text, proxyId)
            if (code === 'not-found' && !this.#closed) onUnknown?.()
            if (code === 'permission-denied' && !this.#closed) onRefused?.(new MeshError(code, problem))
            end(problem, code)
          },
          (error: unknown) => end(messageOf(error)),
        )
      },
      (problem, isDown) => end(problem, undefined, isDown),
      {
        ...this.#options.headers?.(),
        ...namesHeaders(names),
        [deltasHeader]: '1',
        [heldRevisionHeader]: String(revision?.() ?? 0),
        ...(isApplied && { [confirmsHeader]: this.#process }),
      },
    )
    this.#request = request
  }

  /** Resolves when the current attempt has succeeded or failed. */
  get attempt(): Promise<void> {
    return this.#attempt
  }

  /** Subscribes to the current names. Resolves when their resources were applied, or the request has failed. Concurrent calls share a request. */
  resubscribe(): Promise<void> {
    const send = (): Promise<void> => {
      if (this.#settleAttempt) return this.#attempt.then(send)
      const waitMs = this.#options.namesWaitMs?.() ?? 0
      if (waitMs > 0) return delay(waitMs).then(send)
      this.#resubscribed = undefined
      if (!this.#closed) this.#changeNames(this.#options.names?.() ?? [])
      return this.#attempt
    }
    return (this.#resubscribed ??= this.#attempt.then(send))
  }

  #changeNames(names: readonly string[]): void {
    if (this.#namesKey === undefined) return this.#reopen(names)
    const after = new Set(names)
    const change = nameChange(this.#namesKey, this.#names, after, this.#options.isAnswered)
    if (!change) return
    this.#names = after
    this.#namesKey = undefined
    this.#beginAttempt()
    const { agent, proxyId } = this.#options
    const request = this.#request
    agent.put(internalApi.names(proxyId), change, this.#abort.signal).catch(() => {
      const isPending = this.#request === request && this.#names === after && this.#namesKey === undefined
      if (isPending && !this.#closed) this.#reopen(names)
    })
  }

  #reopen(names: readonly string[]): void {
    clearTimeout(this.#retry)
    this.#replaced = this.#request
    this.start(names)
  }

  #beginAttempt(): void {
    if (!this.#settleAttempt) this.#attempt = new Promise(resolve => (this.#settleAttempt = resolve))
  }

  #endAttempt(): void {
    this.#replaced?.destroy()
    this.#settleAttempt?.()
    this.#replaced = this.#settleAttempt = undefined
  }

  /**
   * Answers the agent's confirmation request if the snapshot is in force. Call it when that may have become true. After a failure, the next
   * `sync` asks again.
   */
  confirm(): void {
    const ask = this.#ask
    if (ask === undefined || ask === this.#answering || !this.#options.isApplied?.()) return
    this.#ask = undefined
    this.#answering = ask
    const end = () => (this.#answering = undefined)
    this.#answer(ask).then(end, end)
  }

  async #answer(ask: string): Promise<void> {
    const { agent, proxyId, cache } = this.#options
    const state = await cache?.settle(() => this.#syncRevision)
    if (state === 'pending' || this.#closed) return
    const answer = state === 'stale' ? ask + staleCacheSuffix : ask
    this.#confirming ??= agent.forBursts()
    await this.#confirming.put(internalApi.confirm(answer, this.#process, proxyId), {}, this.#abort.signal)
  }

  /** Makes the next attempt now instead of after the backoff. */
  retryNow(): void {
    if (this.#retry === undefined || this.#closed) return
    clearTimeout(this.#retry)
    this.start()
  }

  close(): void {
    this.#closed = true
    this.#abort.abort()
    this.#confirming?.close()
    this.#wait.end()
    clearTimeout(this.#retry)
    clearTimeout(this.#silence)
    this.#request?.destroy()
    this.#endAttempt()
  }

  #lost(problem: string, isDown: boolean): void {
    clearTimeout(this.#silence)
    if (this.#closed) return
    // Reset the backoff, which has grown during the outage. The agent answers again, and may refuse the proxy only until the proxy is
    // registered again.
    if (this.#wasDown && !isDown) this.#backoff.reset()
    this.#wasDown = isDown
    if (!isDown) this.#wait.end()
    const waitMs = Math.round(Math.min(this.#backoff.nextMs(), isDown ? this.#wait.nextMs(this.#options.agent.at) : Infinity))
    if (this.connected || this.problem !== problem) {
      const { logger, validUntil = () => ({}) } = this.#options
      const kept = validUntil()
      const next = kept ? 'keeping the last plan and retrying' : 'this proxy serves nothing until the agent accepts it; retrying'
      logger.warn({ problem, ...kept, retryMs: waitMs }, `not following the agent; ${next}`)
    }
    this.connected = false
    this.problem = problem
    this.#retry = setTimeout(() => this.start(), waitMs)
    this.#retry.unref()
  }

  #follow(answer: IncomingMessage, end: (problem: string) => void): void {
    // The timeout of the request covered the start of the response. From here on `silenceMs` applies.
    answer.socket.setTimeout(0)
    this.isReceiving = true
    this.permanentError = undefined
    const request = this.#request
    let refused: string | undefined
    let isFirst = true
    const reader = new SnapshotReader({
      decode: decodeChange,
      onSync: (resources, sync, changed) => {
        if (!this.#closed) refused ??= this.#apply(resources, sync, changed, isFirst)
        isFirst = false
      },
    })
    clearTimeout(this.#silence)
    const silence = (this.#silence = setTimeout(() => end('no message from the agent'), silenceMs).unref())
    answer.on('data', (chunk: Buffer) => {
      if (this.#request !== request) return
      try {
        reader.push(chunk)
        if (refused !== undefined) end(refused)
        else silence.refresh()
      } catch (error) {
        end(`invalid message from the agent: ${messageOf(error).slice(0, 512)}`)
      }
    })
    answer.on('error', error => end(messageOf(error)))
    answer.on('close', () => end('the agent closed the stream'))
  }

  /** Applies a `sync` line. Returns the problem if the snapshot is refused. */
  #apply(resources: ReadonlyMap<string, Resource>, sync: SyncMarker, changed: boolean, first: boolean): string | undefined {
    const wasLost = !this.connected
    const refused = first ? this.#options.refuses?.(resources, sync) : undefined
    if (refused !== undefined) return refused
    if (!sync.ageMs) this.clusterClock.set(sync.nowMs)
    else if (sync.nowMs !== undefined) this.clusterClock.advance(sync.nowMs)
    this.connected = true
    this.#syncRevision = sync.revision
    this.confirmedMs = performance.now() - (sync.ageMs ?? 0)
    this.isOfClient = sync.ageMs !== undefined
    const wereServersAway = this.#areServersAway
    this.#areServersAway = (sync.ageMs ?? 0) > 0
    this.#logOutage(sync.ageMs ?? 0)
    this.problem = ''
    this.#backoff.reset()
    // The end of an outage is logged at the same level as its beginning.
    if (wasLost && this.#wasConnected) this.#options.logger.warn({ revision: sync.revision }, 'following the agent again')
    else if (wasLost) this.#options.logger.info({ revision: sync.revision }, 'following the agent')
    this.#wasConnected = true
    if (changed || first) this.#options.onSnapshot(resources, sync.revision)
    this.#namesKey = sync.namesKey ?? this.#namesKey
    if (first || sync.namesKey !== undefined) this.#endAttempt()
    this.#options.onSync?.(sync.asks)
    const ask = sync.asks?.['confirm']
    this.#ask = typeof ask === 'string' ? ask : undefined
    this.confirm()
    if (wereServersAway && !this.#areServersAway) this.#options.onServersReturned?.()
    return undefined
  }

  /** Logs the beginning and the end of each outage of the servers, once each. */
  #logOutage(ageMs: number): void {
    const { logger, validUntil } = this.#options
    if (ageMs >= outageLogMs && !this.#isOutageLogged) {
      const facts = { ageSeconds: Math.round(ageMs / 1000), ...validUntil?.() }
      logger.warn(facts, 'no server answers the agent of this host; keeping the last plan until the certificate expires')
      this.#isOutageLogged = true
    } else if (ageMs === 0 && this.#isOutageLogged) {
      logger.info('servers answer the agent of this host again')
      this.#isOutageLogged = false
    }
  }
}
