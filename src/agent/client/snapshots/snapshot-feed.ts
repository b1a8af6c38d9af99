/**
 * The snapshot of one proxy on its way from a server to the processes of the proxy. The streams of the processes go on whatever happens to the stream of
 * the server: they get what has changed since, and the age of what they have. The first snapshot is the kept one if no server sends another.
 */
import type { ClientRequest, IncomingMessage } from 'node:http'
import { Backoff } from '../../../lib/time/backoff.ts'
import { ChangeSignal } from '../../lib/change-signal.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { names as resourceNames, type Asks } from '../../../mesh/snapshot/snapshot.ts'
import { nextHeartbeatMs, snapshotHeartbeatMs } from '../../../wire/internal-api.ts'
import { nameChange, withinNameLimits, type NameChange } from '../../../wire/name-subscriptions.ts'
import { snapshotDigest } from '../../../wire/snapshot-digest.ts'
import type { SnapshotCache, SnapshotOwner } from './snapshot-cache.ts'
import type { ServerLink } from '../link/server-link.ts'
import { difference, hasNewRules, isSame, isUsable, syncText, textReader, type ResourceText, type SnapshotText } from './snapshot-lines.ts'
import type { ClusterClock } from '../../../lib/time/cluster-clock.ts'

/** What this agent knows better than a server. */
export interface Corrections {
  onChange(listener: () => void): { close(): void }
  /** `isConfirmed`: a server answers, and has sent this resource. */
  correct(resource: ResourceText, isConfirmed: boolean): ResourceText
}

export interface SnapshotFeedOptions {
  owner: SnapshotOwner
  link: ServerLink
  /** Asks a server for the stream. `held` describes the snapshot that is kept. */
  request: (held: { digest: string; revision: number } | undefined, names: readonly string[]) => ClientRequest
  /** Sends a change of names to the server. Rejects unless the server accepts it. */
  changeNames: (change: NameChange) => Promise<void>
  kept: SnapshotCache
  corrections: Corrections
  /** Whether the proxy is registered with this agent, so that a server which does not know it will hear of it soon. */
  isRegisteredHere: () => boolean
  /** Called when a server has refused the stream for good, or nothing holds the feed. The caller closes it. */
  onEnd: () => void
  clock: Clock
  clusterClock: ClusterClock
  logger: Logger
}

/** The answer of a server that sends no snapshot. */
export interface Refusal {
  status: number
  text: string
}

const silenceMs = snapshotHeartbeatMs * 5
const coalesceMs = 20
/** A server that is heard confirms the snapshot more often. */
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
  /** The server's stream has sent a whole snapshot and goes on. */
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
  #writtenMs = Number.NEGATIVE_INFINITY
  #timeSetMs = 0
  #closed = false
  /** Each with the names that it subscribes to. */
  readonly #holders = new Set<{ names: readonly string[] }>()
  /** The names of the last request that a server has answered. */
  #answered: ReadonlySet<string> = new Set()
  /** The names of a request or change that the server has not answered yet. */
  #asked: ReadonlySet<string> | undefined
  /** Set while the server's stream accepts a change of names. */
  #namesKey: string | undefined
  /** A stream with fewer names. It stays open until its replacement has begun, because a server takes the end of all streams for the end of the proxy. */
  #replaced: ClientRequest | undefined
  /** Why the server sends no snapshot. */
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

  /** Resolves when a server has sent the snapshot or refused it, when none can be asked, or after the time for a kept or a first snapshot. */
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

  /** Sends the whole snapshot, then what changes. `end` is called if the feed ends. `namesKey` is for the first `sync`; `sendKey` sends another. */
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

  /** Notes the confirmation of one process. True if others of the proxy have not confirmed yet. */
  awaitsOthers(ask: string, process: string): boolean {
    // The answer to an earlier ask says nothing about the other processes.
    if (ask !== this.#asks?.['confirm']) return true
    for (const reader of this.#readers) if (reader.process === process) reader.confirmed = ask
    return [...this.#readers].some(each => each.confirmed !== ask)
  }

  get isFollowed(): boolean {
    return this.#readers.size > 0
  }

  /** Keeps the feed open. The last holder that releases it closes it: a server takes the end of the stream for the end of the proxy. */
  hold(names: readonly string[] = []): () => void {
    const holder = { names }
    this.#holders.add(holder)
    this.#subscribe()
    return () => {
      this.#holders.delete(holder)
      if (this.#holders.size === 0) this.#options.onEnd()
    }
  }

  /** Keeps what is not written yet. */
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

  /** Those of all processes of the proxy, then those that earlier ones have used, so that they are still cached when an outage begins. */
  #names(): string[] {
    const names = [...this.#holders].reverse().flatMap(each => each.names)
    for (const [key, each] of this.#snapshot?.resources ?? [])
      if (each.kind === 'name' && isUsable(each)) names.push(key.slice('name/'.length))
    return withinNameLimits(names)
  }

  /** Changes the names of the server's stream if it lacks one. */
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
    const { clock } = this.#options
    const before = this.#snapshot
    const isChanged = before === undefined || (before.resources !== resources && !isSame(before.resources, resources))
    this.#snapshot = { resources, revision, confirmedAtMs: clock.nowMs() }
    this.refusal = undefined
    this.#backoff.reset()
    const wasConfirmed = this.#isConfirmed
    this.#isConfirmed = true
    if (isChanged) this.#writeSoon(before !== undefined && hasNewRules(before.resources, resources))
    else this.#confirm(this.#snapshot)
    const asksDiffer = !isSameJson(asks, this.#asks)
    this.#asks = asks
    if (isChanged || asksDiffer || !wasConfirmed) this.#send(this.#readers)
  }

  /** A server that was restored or has just started may not know a proxy of this host yet. */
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

  /** Sends each reader what it does not have yet, and a `sync`. */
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
    const age = this.#isConfirmed && ageMs < freshMs ? { ageMs: 0, asks: this.#asks } : { ageMs }
    return syncText(revision, { ...age, nowMs, namesKey })
  }

  /** Endpoints may change many times a second. New rules are written at once, or a crash of this host would undo them. */
  #writeSoon(isUrgent: boolean): void {
    const { clock, kept, owner } = this.#options
    kept.remember(owner, this.#snapshot!)
    this.#unwritten = true
    this.#hasUnwrittenRules ||= isUrgent
    if (this.#isWriting || (this.#write && !isUrgent)) return
    this.#write?.cancel()
    const waitMs = this.#hasUnwrittenRules ? 0 : Math.max(writeAfterMs, this.#writtenMs + writeEveryMs - clock.monotonicMs())
    this.#write = clock.after(waitMs, () => {
      this.#unwritten = this.#hasUnwrittenRules = false
      this.#isWriting = true
      this.#writtenMs = clock.monotonicMs()
      void kept.write(owner, this.#snapshot!).then(() => {
        this.#write = undefined
        this.#isWriting = false
        if (this.#unwritten && !this.#closed) this.#writeSoon(false)
      })
    })
  }

  #confirm(snapshot: SnapshotText): void {
    const { clock, kept, owner } = this.#options
    if (this.#write || clock.monotonicMs() - this.#timeSetMs < confirmEveryMs) return
    this.#timeSetMs = clock.monotonicMs()
    void kept.confirm(owner, snapshot)
  }
}

interface Reader {
  write: (text: string) => void
  end: () => void
  process: string | undefined
  /** The last `asks.confirm` that it has answered. */
  confirmed?: string
  /** Versions by key. */
  sent: Map<string, string>
}
