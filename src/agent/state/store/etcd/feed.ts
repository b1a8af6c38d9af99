/**
 * Updates the in-memory copy of the store (the mirror) and this process's watches from one etcd watch over the whole prefix. Each revision
 * is applied atomically, then published. A broken etcd watch resumes where it stopped, once `history.ts` has shown that etcd still has the
 * same history. Otherwise all records are read again, and the store's revisions continue above those that readers have seen. Until the
 * watch runs again, no read is confirmed as current and no write is sent.
 */
import { randomUUID } from 'node:crypto'
import type { ClientDuplexStream } from '@grpc/grpc-js'
import { pause } from '../../../../lib/time/abort.ts'
import { Backoff } from '../../../../lib/time/backoff.ts'
import { ChangeSignal } from '../../../lib/change-signal.ts'
import type { Clock, Timer } from '../../../../lib/clock.ts'
import { MeshError } from '../../../../lib/errors.ts'
import { runInSlices } from '../../../../lib/time/slices.ts'
import { decodeWatchResponse, etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import { Event_EventType, type Event, type KeyValue, type WatchRequest } from '../../../../wire/gen/etcd.ts'
import { baseFloor, floorPrefix, floorValue, type Entry, type WatchBatch, type WatchEvent } from '../store.ts'
import { inKeyOrder, spanOf, WatchHub, type HistoryLimits } from '../watch-hub.ts'
import { chooseCluster, type ChoiceOptions } from './cluster-choice.ts'
import { entryOf, onlyAdds, readContents, type Contents } from './contents.ts'
import { findDeletedPrefixes } from './deleted-prefixes.ts'
import { reasonOf } from './errors.ts'
import { headIn, isSameHead, judgeHistory, type Head, type Verdict } from './history.ts'
import type { KeyRange } from './key-space.ts'
import { Mirror, type MirroredEntry } from './mirror.ts'
import { hasRevision, put, readValue } from './requests.ts'
import { Revisions } from './revisions.ts'

export interface FeedOptions extends ChoiceOptions {
  clock: Clock
  history: HistoryLimits
  /** Called for each revision after it was published. */
  onRevision(seen: SeenRevision): void
}

export interface SeenRevision {
  /** The write id in the key `head`. Undefined if the revision came from the expiry of a lease, not from a transaction of the store. */
  head: string | undefined
  /** The last values of the records that etcd deleted with their lease. */
  expired: Entry[]
  batch: WatchBatch | undefined
  /** The newest revision that has been published. */
  revision: number
  etcd: number
}

const answerMs = 2000
/**
 * Interval at which the mirror is compared with etcd's history while the watch runs, because etcd may omit deletions from a watch that is
 * behind.
 */
const auditMs = 60_000
const baseFloorKey = `${floorPrefix}${baseFloor}`

export class Feed {
  readonly #options: FeedOptions
  mirror = new Mirror()
  revisions = Revisions.none
  hub!: WatchHub
  /** The newest published revision of the store. */
  revision = 0
  /** The etcd revision up to which every change of the store has been applied to the mirror. */
  seen = 0
  head: Head = { revision: 0, id: '' }
  /** Bytes of keys and values that the watch has delivered since this process started. */
  bytes = 0
  /** Number of full reads of the store. Writes that a full read skips over are never reported as events. */
  readings = 0
  /** Number of full reads that found an earlier state than the mirror had. */
  rollbacks = 0
  /** The error that prevents the etcd watch from running. It is a `MeshError` if etcd responds but an operator has to act. */
  failure: unknown
  #cluster: bigint | undefined
  #awaited: { etcd: number; resolve: () => void }[] = []
  #stream: ClientDuplexStream<WatchRequest, Buffer> | undefined
  /** Resolves when the current response of the watch has been applied. */
  #applying = Promise.resolve()
  /** The member that serves the watch. Set only once its history is known to match the mirror. */
  #followed: object | undefined
  /** The result of the last history comparison. Any value but `same` requires a full resync. */
  #verdict: Verdict = 'same'
  #audit: Timer | undefined
  readonly #began: ChangeSignal
  readonly #backoff = new Backoff({ firstMs: 50, maxMs: 1000, jitter: 0.5 })
  #closed = false

  constructor(options: FeedOptions) {
    this.#options = options
    this.#began = new ChangeSignal(options.clock)
  }

  /** Reads everything and begins to watch. Creates the store if it does not exist. */
  async start(): Promise<void> {
    const { connection, keys, logger, history } = this.#options
    this.#cluster = undefined
    if (!(await this.#storedRevisions())) {
      await this.#continueAfter(Revisions.ofNewStore(), 0)
      await this.#warnOfOthers()
    }
    const contents = await readContents(connection, keys, this.mirror)
    this.#take(contents)
    this.hub = new WatchHub(this.revision, logger, history)
    void this.#follow()
  }

  /** Warns if etcd holds other clusters, because a typo in the name of the datacenter would silently create a new, unprotected cluster. */
  async #warnOfOthers(): Promise<void> {
    const { connection, keys, logger } = this.#options
    const ask = (range: KeyRange) => connection.call(etcdApi.range, { ...range, limit: 1, revision: 0, keysOnly: true }, answerMs)
    // Ignore errors: an etcd user that is limited to this prefix may not read the others.
    const found = await Promise.all(keys.beside.map(ask)).catch(() => [])
    const others = found.flatMap(({ kvs }) => kvs.map(({ key }) => keys.prefixOf(key)))
    if (others.length === 0) return
    const text =
      'creating a new cluster in an etcd that holds others; if this server belongs to one of them, stop it and set the same datacenter'
    logger.warn({ prefix: keys.prefix, others }, text)
  }

  /** The id of the etcd cluster that has the store. Undefined with a single endpoint. */
  get cluster(): bigint | undefined {
    return this.#cluster
  }

  /**
   * True while calls go to the member whose history matches the mirror. Only then may a write be sent, because its conditions compare
   * revisions.
   */
  get isFollowing(): boolean {
    return this.#followed !== undefined && this.#followed === this.#options.connection.member
  }

  /** Resolves when a watch starts, or after `ms`. Fails if etcd still does not have the store. */
  async awaitWatch(ms: number): Promise<void> {
    if (this.failure instanceof MeshError || this.#closed) await this.#findStore()
    await this.#began.within(ms)
  }

  /** Resolves when this revision of etcd has been applied and published, and the watch runs. */
  reached(etcd: number): Promise<void> {
    if ((etcd <= this.seen && this.#followed) || this.#closed) return Promise.resolve()
    return new Promise(resolve => this.#awaited.push({ etcd, resolve }))
  }

  /** Restarts the watch. Call this if it has stalled although there are new revisions, or if its history is in doubt. */
  reopen(): void {
    this.#stream?.cancel()
  }

  close(): void {
    this.#closed = true
    this.#audit?.cancel()
    this.#stream?.cancel()
    this.hub?.close()
    for (const { resolve } of this.#awaited.splice(0)) resolve()
  }

  /** Reads the key `revisions`, from the etcd cluster that has the store. */
  async #storedRevisions(): Promise<KeyValue | undefined> {
    const { connection, keys, endpoints } = this.#options
    const read = () => connection.call(etcdApi.range, readValue(keys.revisions), answerMs)
    const first = await read()
    if (first.header!.clusterId === this.#cluster || endpoints.length === 1) return first.kvs[0]
    this.#cluster = await chooseCluster(this.#options, this.#cluster)
    const { header, kvs } = await read()
    if (header!.clusterId !== this.#cluster) throw new Error('a member of another cluster answers')
    return kvs[0]
  }

  /**
   * Throws unless etcd still has this cluster's store. An empty or new store must not be adopted, or the proxies would lose their
   * configuration.
   */
  async #findStore(): Promise<void> {
    const stored = await this.#storedRevisions()
    if (stored && Revisions.decode(stored.value, stored.modRevision).store === this.revisions.store) return
    const { prefix } = this.#options.keys
    const found = stored
      ? `a new cluster has begun under the prefix ${prefix} of etcd`
      : `nothing is left under the prefix ${prefix} of etcd`
    throw new MeshError(
      'unavailable',
      `${found}: the data of this one were lost or deleted there, and nothing was written since. This server still has them: run "isthmus snapshot save --stale FILE" before you stop it (docs/high-availability.md#recover-from-failures)`,
    )
  }

  #take({ mirror, revisions, revision, head, seen }: Contents): void {
    Object.assign(this, { mirror, revisions, head, seen })
    // The newest revision may be the expiry of a lease, which leaves no record to read.
    this.revision = Math.max(revision, this.revision)
    this.readings += 1
  }

  /**
   * Writes the key `revisions`, so that the store's revisions start, or continue, above `revision`. Has no effect if another server was
   * faster.
   */
  async #continueAfter(revisions: Revisions, revision: number): Promise<void> {
    const { connection, keys } = this.#options
    const success = [put(keys.revisions, revisions.encodeNext(revision)), put(keys.head, Buffer.from(randomUUID()))]
    if (revision > 0) success.push(put(keys.record(baseFloorKey), floorValue as Buffer))
    const compare = [hasRevision(keys.revisions, revisions.modRevision)]
    await connection.call(etcdApi.txn, { compare, success, failure: [] }, answerMs)
  }

  /**
   * Resyncs the mirror. If the history may differ, any record may have changed, so every index must rise above those that readers have
   * seen.
   */
  async #readAgain(): Promise<void> {
    const { connection, keys, logger } = this.#options
    let contents = await readContents(connection, keys, this.mirror)
    // In one history, the newest write is either the known one or a later one.
    if (contents.head.revision <= this.seen && !isSameHead(contents.head, this.head)) this.rollbacks += 1
    const isCompacted = this.#verdict === 'compacted'
    const isKept = () => contents.revisions.toStore(contents.seen) >= this.revision && onlyAdds(contents, this.mirror, this.revision)
    if (!isCompacted || !isKept()) {
      while ((contents.mirror.get(baseFloorKey)?.modRevision ?? 0) <= this.revision) {
        await this.#continueAfter(contents.revisions, this.revision)
        contents = await readContents(connection, keys, contents.mirror)
      }
    }
    this.#take(contents)
    this.#verdict = 'same'
    this.hub.reset(this.revision)
    if (isCompacted) logger.warn('etcd has compacted the history that this server still needed; everything was read again')
    else logger.warn('etcd has other data than this server has seen, as after a restore from a backup; everything was read again')
  }

  /** Keeps the watch open until the store is closed. */
  async #follow(): Promise<void> {
    const { logger, clock } = this.#options
    while (!this.#closed) {
      try {
        await this.#findStore()
        this.failure = undefined
        if (this.#verdict !== 'same') await this.#readAgain()
        const reason = await this.#watch()
        logger.debug({ reason }, 'the watch of etcd ended; opening it again')
      } catch (error) {
        if (this.#closed) return
        if (!(error instanceof MeshError)) logger.debug({ error: reasonOf(error) }, 'watching etcd failed; trying again')
        else if (!(this.failure instanceof MeshError) || this.failure.message !== error.message) logger.error(error.message)
        this.failure = error
      }
      await pause(clock, this.#backoff.nextMs())
    }
  }

  /** Runs one watch, and resolves with the reason when it has ended. */
  async #watch(): Promise<string> {
    const { connection, keys } = this.#options
    const { member } = connection
    const stream = (this.#stream = await connection.open(etcdApi.watch))
    const ended = new Promise<string>(resolve => stream.on('status', ({ details }) => resolve(details)))
    let hasEnded = false
    stream.once('status', () => (hasEnded = true))
    const created = new Promise<undefined>(resolve => stream.once('readable', () => resolve(undefined)))
    stream.on('error', () => undefined)
    // Start at the last seen revision, not the next: if etcd was compacted at exactly the next one, it would silently omit its deletions.
    // Do not request fragments: etcd's time to split a response grows with the square of its events, to minutes for a large deletion.
    const value = { ...keys.everything, startRevision: this.seen }
    stream.write({ requestUnion: { $case: 'createRequest', value } })
    try {
      const reason = await Promise.race([created, ended])
      if (reason !== undefined) return reason
      // Compare the history only after the stream is open: if etcd is restored after the comparison, the stream ends. The comparison has
      // its own timeout, so clear `#stream` to keep `reopen` from cancelling the stream meanwhile.
      this.#stream = undefined
      this.#verdict = await judgeHistory(connection, keys, this)
      if (this.#verdict !== 'same' || hasEnded || this.#closed || !member || member !== connection.member) return this.#verdict
      this.#stream = stream
      this.#followed = member
      this.#receive(stream)
      this.#advance(this.seen)
      this.#began.tell()
      this.#auditLater(stream)
      return await ended
    } finally {
      this.#followed = undefined
      this.#audit?.cancel()
      stream.removeAllListeners('data').resume().cancel()
      // Finish the current response, because the next watch compares its history with the mirror, which must not change meanwhile. Dropping
      // the response instead could starve a busy server, since a watch that is behind is reopened.
      await this.#applying
    }
  }

  /** Handles the responses of the watch one at a time. */
  #receive(stream: ClientDuplexStream<WatchRequest, Buffer>): void {
    stream.on('data', (bytes: Buffer) => {
      if (this.#verdict !== 'same') return
      stream.pause()
      this.#applying = runInSlices(this.#handle(bytes))
      void this.#applying.then(() => stream.resume())
    })
  }

  *#handle(bytes: Buffer): Generator<void, void> {
    let response
    try {
      response = yield* decodeWatchResponse(bytes)
    } catch (error) {
      this.#options.logger.warn({ error: reasonOf(error) }, 'cannot decode a watch response of etcd; reopening the watch')
      // Discard buffered responses, or the revisions of the failed one would be skipped.
      this.#stream?.removeAllListeners('data')
      return this.reopen()
    }
    if (response.compactRevision > 0) return this.#leave('compacted')
    if (response.canceled) return this.reopen()
    this.#backoff.reset()
    if (!(yield* this.#apply(response.events))) this.#leave('replaced')
  }

  #leave(verdict: Verdict): void {
    this.#verdict = verdict
    this.#followed = undefined
    this.reopen()
  }

  #auditLater(stream: object): void {
    const { connection, keys, clock } = this.#options
    this.#audit = clock.after(auditMs, () => {
      void judgeHistory(connection, keys, this)
        .catch(() => undefined)
        .then(verdict => {
          if (this.#stream !== stream || !this.#followed || this.#closed) return
          // The reopened watch compares the history again, which triggers a full resync.
          if (verdict === 'replaced') this.reopen()
          else this.#auditLater(stream)
        })
    })
  }

  /** Applies each revision. Returns false if the store's revision does not increase, which means that etcd has another history. */
  *#apply(events: Event[]): Generator<void, boolean> {
    let start = 0
    while (start < events.length && !this.#closed) {
      const { modRevision } = events[start]!.kv!
      let end = start + 1
      while (end < events.length && events[end]!.kv!.modRevision === modRevision) end += 1
      const all = start === 0 && end === events.length ? events : events.slice(start, end)
      if (modRevision > this.seen && !(yield* this.#applyRevision(modRevision, all))) return false
      start = end
    }
    return true
  }

  /** Prepares the revision in slices, then applies and publishes it in one step. */
  *#applyRevision(etcd: number, events: Event[]): Generator<void, boolean> {
    const { keys } = this.#options
    let head: Head | undefined
    let { revisions } = this
    const records: { name: string; event: Event }[] = []
    for (const event of events) {
      yield
      const kv = event.kv!
      this.bytes += kv.key.length + kv.value.length
      const name = keys.nameOf(kv.key)
      if (name !== undefined) records.push({ name, event })
      else if (kv.key.equals(keys.head)) head = headIn(kv)
      else if (kv.key.equals(keys.revisions)) {
        // Only an operator deletes the key `revisions`.
        if (event.type === Event_EventType.DELETE) return false
        revisions = Revisions.decode(kv.value, kv.modRevision)
      }
    }
    const revision = revisions.toStore(etcd)
    if (revision <= this.revision) return false
    const expired: Entry[] = []
    const written = new Map<string, MirroredEntry>()
    const unsorted: WatchEvent[] = []
    for (const { name, event } of records) {
      const before = head === undefined && this.mirror.get(name)
      if (before) expired.push(before)
      const entry = event.type === Event_EventType.DELETE ? undefined : entryOf(name, event.kv!, revisions)
      if (entry) written.set(name, entry)
      unsorted.push({ key: name, value: entry?.value ?? null, createRevision: entry?.createRevision ?? 0, modRevision: revision })
      yield
    }
    const changes = inKeyOrder(unsorted)
    const deletedPrefixes = yield* findDeletedPrefixes(changes, this.mirror)
    let rest = changes
    for (const prefix of deletedPrefixes) {
      const [start, end] = spanOf(rest, prefix)
      rest = rest.toSpliced(start, end - start)
      yield
    }
    if (this.#closed) return true

    // No yield until the revision is published.
    this.revisions = revisions
    for (const prefix of deletedPrefixes) this.mirror.deletePrefix(prefix)
    for (const { key, value } of rest) {
      if (value === null) this.mirror.delete(key)
      else this.mirror.put(written.get(key)!)
    }
    const batch = changes.length > 0 ? { revision, events: changes, ...(deletedPrefixes.length > 0 && { deletedPrefixes }) } : undefined
    if (batch) {
      this.revision = revision
      this.hub.publish(batch)
    }
    if (head) this.head = head
    this.#advance(etcd)
    this.#options.onRevision({ head: head?.id, expired, batch, revision: this.revision, etcd })
    yield* this.mirror.sweep()
    return true
  }

  #advance(etcd: number): void {
    this.seen = etcd
    // Without a watch, an awaited revision may belong to another history.
    if (this.#awaited.length === 0 || !this.#followed) return
    const due = this.#awaited.filter(each => each.etcd <= etcd)
    this.#awaited = this.#awaited.filter(each => each.etcd > etcd)
    for (const { resolve } of due) resolve()
  }
}
