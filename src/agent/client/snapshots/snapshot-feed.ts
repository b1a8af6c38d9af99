/**
 * Relays the snapshot of one proxy from a server to the processes of that proxy. The streams to the processes stay open even if the stream
 * from the server fails. The processes receive the resources that changed, and the age of their snapshot. If no server responds, they start
 * with the cached snapshot.
 */
import type { ClientRequest, IncomingMessage } from 'node:http'
import { Backoff } from '../../../lib/time/backoff.ts'
import { ChangeSignal } from '../../lib/change-signal.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { names as resourceNames, type Asks } from '../../../mesh/snapshot/snapshot.ts'
import { nextHeartbeatMs, snapshotHeartbeatMs } from '../../../wire/proxies/internal-api.ts'
import { nameChange, withinNameLimits, type NameChange } from '../../../wire/snapshots/name-subscriptions.ts'
import { snapshotDigest } from '../../../wire/snapshots/snapshot-digest.ts'
import type { SnapshotCache, SnapshotOwner } from './snapshot-cache.ts'
import type { ServerLink } from '../link/server-link.ts'
import { difference, hasNewRules, isSame, isUsable, syncText, textReader, type ResourceText, type SnapshotText } from './snapshot-lines.ts'
import type { ClusterClock } from '../../../lib/time/cluster-clock.ts'

/** Corrects resources with this host's current services and checks, which the agent knows before a server does. */
export interface Corrections {
  onChange(listener: () => void): { close(): void }
  /** `isConfirmed` is true if the resource came from a server that is still connected. */
  correct(resource: ResourceText, isConfirmed: boolean): ResourceText
  /** True if `after` lists an instance of this host that `before` lacks, and that `correct` cannot add. */
  addsOwnEndpoint?(before: SnapshotText['resources'], after: SnapshotText['resources']): boolean
}

export interface SnapshotFeedOptions {
  owner: SnapshotOwner
  link: ServerLink
  /** Opens the snapshot stream at a server. `held` identifies the snapshot that this agent already has. */
  request: (held: { digest: string; revision: number } | undefined, names: readonly string[]) => ClientRequest
  /** Sends a change of names to the server. Rejects unless the server accepts it. */
  changeNames: (change: NameChange) => Promise<void>
  kept: SnapshotCache
  corrections: Corrections
  /** Whether the proxy is registered with this agent. If so, a server's 404 is temporary, because the registration will be reported. */
  isRegisteredHere: () => boolean
  /** Called when a server has refused the stream permanently, or the last holder has released the feed. The callback must close the feed. */
  onEnd: () => void
  clock: Clock
  clusterClock: ClusterClock
  logger: Logger
}

/** A server's error response to the request for a snapshot. */
export interface Refusal {
  status: number
  text: string
}

const silenceMs = snapshotHeartbeatMs * 5
const coalesceMs = 20
/** A snapshot that was confirmed within this time is reported with age 0. A healthy server confirms it more often than that. */
const freshMs = snapshotHeartbeatMs * 2
const writeAfterMs = 500
const writeEveryMs = 10_000
const confirmEveryMs = 60_000
const maxRefusalLength = 4096

export class SnapshotFeed {
  readonly #options: SnapshotFeedOptions
  readonly #backoff = new Backoff({ firstMs: 100, maxMs: 5000, jitter: 0.5 })
  readonly #readers = new Set<Reader>()
  readonly #subscriptions: { close(): void }[]
  readonly #changed: ChangeSignal
  #snapshot: SnapshotText | undefined
  #request: ClientRequest | undefined
  /** Whether the server's stream is open and has delivered a complete snapshot. */
  #isConfirmed = false
  #asks: Asks | undefined
  #isLoaded = false
  #retry: Timer | undefined
  #silence: Timer | undefined
  #beat: Timer | undefined
  #push: Timer | undefined
  #write: Timer | undefined
  #unwritten = false
  #hasUnwrittenRules = false
  #isWriting = false
  /** The confirmation request whose rules have been written to the cache, or have failed to. The processes get no other. */
  #settledAsk: unknown
  #isWritingRules = false
  #writtenMs = Number.NEGATIVE_INFINITY
  #timeSetMs = 0
  #closed = false
  /** The callers of `hold`, each with the names that it subscribes to. */
  readonly #holders = new Set<{ names: readonly string[] }>()
  /** The subscribed names in the last request that a server has answered. */
  #answered: ReadonlySet<string> = new Set()
  /** The subscribed names in a request or change that the server has not answered yet. */
  #asked: ReadonlySet<string> | undefined
  /** Key that authorizes the next change of names. Set while the server's stream accepts one. */
  #namesKey: string | undefined
  /**
   * The previous stream, which has fewer names. It stays open until its replacement has started, because a server assumes that a proxy has
   * stopped when all of its streams close.
   */
  #replaced: ClientRequest | undefined
  /** The server's last refusal, until it sends a snapshot. */
  refusal: Refusal | undefined

  constructor(options: SnapshotFeedOptions) {
    this.#options = options
    this.#changed = new ChangeSignal(options.clock)
    const { link, corrections, kept, owner } = options
    this.#subscriptions = [
      link.onChange(() => (link.isUp ? this.#connect() : this.#changed.tell())),
      corrections.onChange(() => this.#pushSoon()),
    ]
    this.#beatLater()
    void kept.read(owner).then(found => {
      this.#isLoaded = true
      this.#snapshot ??= found
      this.#connect()
      this.#changed.tell()
    })
  }

  get snapshot(): SnapshotText | undefined {
    return this.#snapshot
  }

  get isConfirmed(): boolean {
    return this.#isConfirmed
  }

  /**
   * Resolves when a server has sent or refused the snapshot, or none is reachable. Waits at most `keptMs` if the cached snapshot has all
   * `names`, else `firstMs`.
   */
  async settled({ keptMs, firstMs }: { keptMs: number; firstMs: number }, names: readonly string[] = []): Promise<void> {
    const { clock, link } = this.#options
    const sinceMs = clock.monotonicMs()
    const isAnswered = () => this.#isConfirmed && names.every(name => this.#answered.has(name))
    while (!this.#closed && !isAnswered() && (link.isUp || !this.#isLoaded)) {
      const kept = this.#snapshot?.resources
      const leftMs =
        sinceMs +
        (kept && names.every(name => resourceNames.isReserved(name) || kept.has(`name/${name}`)) ? keptMs : firstMs) -
        clock.monotonicMs()
      if (leftMs <= 0) return
      await this.#changed.within(leftMs)
    }
  }

  /**
   * Sends the whole snapshot to `write`, then each change. `end` is called if the feed closes. `namesKey` goes into the first `sync` line,
   * and `sendKey` sends a new key.
   */
  follow(
    write: (text: string) => void,
    end: () => void,
    process?: string,
    namesKey?: string,
  ): { close(): void; sendKey(key: string): void } {
    const reader = { write, end, process, sent: new Map<string, string>() }
    this.#readers.add(reader)
    this.#send([reader], namesKey)
    return {
      close: () => void this.#readers.delete(reader),
      sendKey: key => void (this.#readers.has(reader) && this.#snapshot && write(`${this.#sync(key)}\n`)),
    }
  }

  /** Records the confirmation of one process. Returns true if other processes of the proxy have not confirmed yet. */
  awaitsOthers(ask: string, process: string, hasStaleCache: boolean): boolean {
    // Withhold the answer to an outdated confirmation request, because it does not show that the other processes have confirmed.
    if (ask !== this.#asks?.['confirm']) return true
    for (const reader of this.#readers) if (reader.process === process) Object.assign(reader, { confirmed: ask, hasStaleCache })
    return [...this.#readers].some(each => each.confirmed !== ask)
  }

  /** Whether the cache of this agent, or that of a process, may bring back older rules. */
  get hasStaleCache(): boolean {
    const { kept, owner } = this.#options
    return kept.problem(owner) !== undefined || [...this.#readers].some(each => each.hasStaleCache)
  }

  get isFollowed(): boolean {
    return this.#readers.size > 0
  }

  /**
   * Keeps the feed open until the returned function is called. The last release closes the feed, which tells the server that the proxy has
   * stopped.
   */
  hold(names: readonly string[] = []): () => void {
    const holder = { names }
    this.#holders.add(holder)
    this.#subscribe()
    return () => {
      this.#holders.delete(holder)
      if (this.#holders.size === 0) this.#options.onEnd()
    }
  }

  /** Closes all streams, and writes unsaved changes to the cache. */
  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    for (const each of this.#subscriptions) each.close()
    for (const timer of [this.#retry, this.#silence, this.#beat, this.#push, this.#write]) timer?.cancel()
    this.#request?.destroy()
    this.#closeReplaced()
    this.#changed.tell()
    for (const reader of this.#readers) reader.end()
    this.#readers.clear()
    const { kept, owner } = this.#options
    if (!this.#snapshot) return
    await (this.#unwritten ? kept.write(owner, this.#snapshot) : kept.confirm(owner, this.#snapshot))
  }

  /**
   * Returns the names to subscribe to: those of the proxy's current processes, then those that earlier processes used, so that they are
   * still cached when an outage begins.
   */
  #names(): string[] {
    const names = [...this.#holders].reverse().flatMap(each => each.names)
    for (const [key, each] of this.#snapshot?.resources ?? [])
      if (each.kind === 'name' && isUsable(each)) names.push(key.slice('name/'.length))
    return withinNameLimits(names)
  }

  /** Updates the subscription at the server if a holder needs a name that it lacks. */
  #subscribe(): void {
    if (!this.#isConfirmed || this.#asked || !this.#options.link.isUp) return
    if ([...this.#holders].every(({ names }) => names.every(name => this.#answered.has(name)))) return
    const asked = new Set(this.#names())
    const change = nameChange(this.#namesKey ?? '', this.#answered, asked)
    if (!change?.add.length) return
    if (this.#namesKey === undefined) return this.#reopen()
    this.#asked = asked
    this.#namesKey = undefined
    this.#options.changeNames(change).catch(() => this.#asked === asked && this.#reopen())
  }

  #reopen(): void {
    this.#asked = undefined
    if (this.#closed || !this.#options.link.isUp) return
    this.#replaced = this.#request
    this.#request = undefined
    this.#connect()
  }

  #closeReplaced(): void {
    this.#replaced?.destroy()
    this.#replaced = undefined
  }

  #connect(): void {
    const { link, request } = this.#options
    if (this.#closed || this.#request || !link.isUp) return
    this.#retry?.cancel()
    const end = (problem: string) => {
      if (this.#request !== sent) return
      sent.destroy()
      this.#ended(problem)
    }
    const held = this.#snapshot?.resources
    const names = (this.#asked = new Set(this.#names()))
    this.#namesKey = undefined
    const digest = held && snapshotDigest([...held].map(([key, { version }]) => [key, version]))
    const sent = (this.#request = request(digest === undefined ? undefined : { digest, revision: this.#snapshot!.revision }, [...names]))
    sent.on('error', error => end(messageOf(error)))
    sent.on('response', answer => {
      if (answer.statusCode === 200) this.#receive(answer, end, held)
      else this.#refused(answer, end)
    })
    sent.end()
    this.#silentAfter(end)
  }

  #ended(problem: string): void {
    const { owner, clock, logger } = this.#options
    this.#silence?.cancel()
    this.#request = this.#asked = this.#namesKey = undefined
    this.#closeReplaced()
    if (this.#closed) return
    logger.debug({ proxyId: owner.proxyId, problem }, 'no snapshots from a server; retrying')
    if (this.#isConfirmed) {
      this.#isConfirmed = false
      this.#pushSoon()
    }
    this.#retry = clock.after(this.#backoff.nextMs(), () => this.#connect())
    this.#changed.tell()
  }

  #silentAfter(end: (problem: string) => void): void {
    this.#silence?.cancel()
    this.#silence = this.#options.clock.after(silenceMs, () => end('the server is unresponsive'))
  }

  #receive(answer: IncomingMessage, end: (problem: string) => void, held: SnapshotText['resources'] | undefined): void {
    const request = this.#request
    let isFirst = true
    const reader = textReader((resources, { revision, asks, nowMs, namesKey }) => {
      this.#options.clusterClock.set(nowMs)
      this.#received(resources, revision, asks)
      if (!isFirst && namesKey === undefined) return
      isFirst = false
      this.#namesKey = namesKey
      this.#answered = this.#asked ?? this.#answered
      this.#asked = undefined
      this.#closeReplaced()
      this.#changed.tell()
      this.#subscribe()
    }, held)
    answer.on('data', (chunk: Buffer) => {
      if (this.#request !== request) return
      try {
        this.#silentAfter(end)
        reader.push(chunk)
      } catch (error) {
        end(messageOf(error))
      }
    })
    answer.on('error', error => end(messageOf(error)))
    answer.on('close', () => end('the server closed the stream'))
  }

  #received(resources: ReadonlyMap<string, ResourceText>, revision: number, asks: Asks | undefined): void {
    if (this.#closed) return
    const { clock, corrections } = this.#options
    const before = this.#snapshot
    const isChanged = before === undefined || (before.resources !== resources && !isSame(before.resources, resources))
    this.#snapshot = { resources, revision, confirmedAtMs: clock.nowMs() }
    this.refusal = undefined
    this.#backoff.reset()
    const wasConfirmed = this.#isConfirmed
    this.#isConfirmed = true
    const isUrgent = ({ resources: old }: SnapshotText) => hasNewRules(old, resources) || corrections.addsOwnEndpoint?.(old, resources)
    if (isChanged) this.#writeSoon(before !== undefined && isUrgent(before) === true)
    else this.#confirm(this.#snapshot)
    const asksDiffer = !isSameJson(asks, this.#asks)
    this.#asks = asks
    if (!this.#hasUnwrittenRules && !this.#isWritingRules) this.#settledAsk = asks?.['confirm']
    if (isChanged || asksDiffer || !wasConfirmed) this.#send(this.#readers)
  }

  /** Handles an error response. A 404 for a local proxy is retried, because a restored or just started server may not know it yet. */
  #refused(answer: IncomingMessage, end: (problem: string) => void): void {
    const chunks: Buffer[] = []
    answer.on('data', (chunk: Buffer) => {
      if (chunks.reduce((sum, each) => sum + each.length, 0) < maxRefusalLength) chunks.push(chunk)
    })
    answer.on('error', error => end(messageOf(error)))
    answer.on('close', () => {
      const status = answer.statusCode ?? 500
      this.refusal = { status, text: Buffer.concat(chunks).toString('utf8').slice(0, maxRefusalLength) }
      const isFinal = status === 403 || (status === 404 && !this.#options.isRegisteredHere())
      end(`the server answered ${status}`)
      if (!isFinal) return
      const { kept, owner, onEnd } = this.#options
      this.#snapshot = undefined
      // The token has lost its permission.
      if (status === 403) void kept.remove(owner)
      onEnd()
    })
  }

  #beatLater(): void {
    this.#beat = this.#options.clock.after(nextHeartbeatMs(this.#options.clock.monotonicMs()), () => {
      this.#beatLater()
      const sync = this.#sync()
      for (const { write } of this.#readers) if (sync !== undefined) write(`${sync}\n`)
    })
  }

  #pushSoon(): void {
    if (this.#closed) return
    this.#push ??= this.#options.clock.after(coalesceMs, () => {
      this.#push = undefined
      this.#send(this.#readers)
    })
  }

  /** Sends each reader the resources that it lacks, followed by a `sync` line. */
  #send(readers: Iterable<Reader>, namesKey?: string): void {
    const snapshot = this.#snapshot
    if (!snapshot || this.#closed) return
    const { corrections } = this.#options
    const current = [...snapshot.resources].map(([key, each]) => [key, corrections.correct(each, this.#isConfirmed)] as const)
    for (const reader of readers) reader.write([...difference(reader.sent, current), this.#sync(namesKey), ''].join('\n'))
  }

  #sync(namesKey?: string): string | undefined {
    if (!this.#snapshot) return undefined
    const { revision, confirmedAtMs } = this.#snapshot
    const ageMs = Math.max(1, Math.round(this.#options.clock.nowMs() - confirmedAtMs))
    const nowMs = this.#options.clusterClock.nowMs()
    const age = this.#isConfirmed && ageMs < freshMs ? { ageMs: 0, asks: this.#relayedAsks() } : { ageMs }
    return syncText(revision, { ...age, nowMs, namesKey })
  }

  /** The server's requests, and the problem of this agent's cache, which the proxy includes in its traffic report. */
  #relayedAsks(): Asks | undefined {
    const { kept, owner } = this.#options
    const asks = this.#asks
    return asks && { ...asks, confirm: asks['confirm'] && this.#settledAsk, staleCache: kept.problem(owner) }
  }

  /**
   * Schedules a write to disk. Endpoint changes are batched, because they may come many times a second. Changed rules are written at once,
   * because after a crash of this host the cache would otherwise bring back the old rules. So are new instances of this host,
   * which may be the only ones that run after the crash.
   */
  #writeSoon(isUrgent: boolean): void {
    const { clock, kept, owner } = this.#options
    kept.remember(owner, this.#snapshot!)
    this.#unwritten = true
    this.#hasUnwrittenRules ||= isUrgent
    if (this.#isWriting || (this.#write && !isUrgent)) return
    this.#write?.cancel()
    const waitMs = this.#hasUnwrittenRules ? 0 : Math.max(writeAfterMs, this.#writtenMs + writeEveryMs - clock.monotonicMs())
    this.#write = clock.after(waitMs, () => {
      const ask = this.#asks?.['confirm']
      this.#isWritingRules = this.#hasUnwrittenRules
      this.#unwritten = this.#hasUnwrittenRules = false
      this.#isWriting = true
      this.#writtenMs = clock.monotonicMs()
      void kept.write(owner, this.#snapshot!).then(() => {
        this.#write = undefined
        this.#isWriting = this.#isWritingRules = false
        const settled = this.#hasUnwrittenRules ? ask : this.#asks?.['confirm']
        if (settled !== undefined && settled !== this.#settledAsk) {
          this.#settledAsk = settled
          this.#send(this.#readers)
        }
        if (this.#unwritten && !this.#closed) this.#writeSoon(false)
      })
    })
  }

  #confirm(snapshot: SnapshotText): void {
    const { clock, kept, owner } = this.#options
    const everyMs = kept.problem(owner) === undefined ? confirmEveryMs : writeAfterMs
    if (this.#write || clock.monotonicMs() - this.#timeSetMs < everyMs) return
    this.#timeSetMs = clock.monotonicMs()
    void kept.confirm(owner, snapshot)
  }
}

interface Reader {
  write: (text: string) => void
  end: () => void
  process: string | undefined
  /** The last `asks.confirm` value that this process has confirmed. */
  confirmed?: string
  hasStaleCache?: boolean
  /** Version of each resource that was sent to this process, by key. */
  sent: Map<string, string>
}
