/**
 * Creates, renews and ends sessions. A session ends with its TTL, its node, or any of its checks. Its keys are then released or deleted, in
 * the same transaction if they fit. Otherwise a record (`SessionLocks`) lets the leader complete the work after a crash.
 */
import { randomUUID } from 'node:crypto'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { formatDuration, parseDuration } from '../../../lib/duration.ts'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { afterRunningFor } from '../../../lib/time/process-pause.ts'
import { checksOf, sessionLimits, type Session } from '../../../mesh/catalog/session.ts'
import type { Compare, Lease, Op, Store } from '../store/store.ts'
import { commit, putRecord, unchanged, type Proposal } from '../catalog/commit.ts'
import { keys } from '../catalog/keys.ts'
import { leaseDelays, startDelay } from '../catalog/lock-delays.ts'
import type { SessionLocks } from '../catalog/records.ts'
import type { KvRecord, Tables } from '../catalog/tables/tables.ts'
import { everyOf, type Changed } from '../catalog/tables/topics.ts'

export interface SessionsOptions {
  store: Store
  /** The leader's view of the store, for invalidations that no client asked for. Default: `store`. */
  leaderStore?: Store
  tables: Tables
  clock: Clock
  logger: Logger
  /** The shortest TTL that a session may request (`session_ttl_min`). */
  minTtlMs?: number
}

export type NewSession = Omit<Session, 'id' | 'createIndex' | 'modifyIndex'>

type Ending = NonNullable<SessionLocks['ended']>

/** Maximum number of keys that one transaction releases; the rest follow in further transactions. */
const maxKeysAtOnce = 96
const maxBytesAtOnce = 700 * 1024
/** The server that ends a session also releases its keys. The leader takes over after this time, in case that server has crashed. */
const abandonedMs = 10_000
/** Delay after the store refused a write. */
const retryMs = 1000
/** The topics that can end a session. Nodes need no topic of their own here: deleting a node also touches its `checks-node` topic. */
const watched = [everyOf('checks-node'), everyOf('session')]

export class Sessions {
  readonly #options: SessionsOptions
  readonly #timers = new Map<string, Timer>()
  /** True while this server, as the leader, invalidates sessions. */
  #isEnding = false
  #subscription: { close(): void } | undefined
  #abandoned: Timer | undefined

  constructor(options: SessionsOptions) {
    this.#options = options
  }

  /**
   * Makes this server responsible for invalidating all sessions, including those created at other servers. Restarts the TTL of every stored
   * session, and ends those whose node or checks have failed in the meantime. Call it again after a restore.
   */
  async start(): Promise<void> {
    const { tables } = this.#options
    this.close()
    this.#isEnding = true
    for (const session of tables.sessions().value) this.#arm(session)
    this.#subscription = tables.subscribe(
      () => watched,
      changed => void this.#sweep(changed),
    )
    await this.#letGoAbandoned()
    await this.#sweep(undefined)
  }

  async create(request: NewSession): Promise<string> {
    const session = checkSession(request, this.#options.minTtlMs ?? sessionLimits.minTtlMs)
    const { store, tables } = this.#options
    await commit(store, tables, (): Proposal<void> => {
      const compare = this.#mustLive(session)
      return { result: undefined, ops: [putRecord(keys.session(session.id), session)], compare }
    })
    this.#arm(session)
    return session.id
  }

  /** Restarts the TTL; undefined if the session does not exist. */
  renew(id: string): Session | undefined {
    const session = this.#options.tables.session(id).value
    if (session) this.#arm(session)
    return session
  }

  /** Ends a session. Succeeds if it does not exist. */
  destroy(id: string): Promise<void> {
    return this.#destroy(id, this.#options.store)
  }

  async #destroy(id: string, store: Store): Promise<void> {
    const { tables, logger } = this.#options
    const lease = await this.#leaseDelays(store, id, tables.session(id).value)
    const ended = await commit(store, tables, (): Proposal<Session | undefined> => {
      const session = tables.session(id).value
      if (!session) return { result: undefined }
      const key = keys.session(session.id)
      const letting = this.#letting(session.id, session, lease)
      const [locksKey, locks] = [keys.sessionLocks(session.id), tables.sessionLocks().get(session.id)]
      const ops: Op[] = [{ op: 'delete', key }, ...letting.ops]
      const { behavior, lockDelayMs } = session
      if (letting.compare.length < tables.keysHeldBy(session.id).length) ops.push(putRecord(locksKey, { ended: { behavior, lockDelayMs } }))
      else if (locks) ops.push({ op: 'delete', key: locksKey })
      return { result: session, ops, compare: [unchanged(key, session), unchanged(locksKey, locks), ...letting.compare] }
    })
    this.#timers.get(id)?.cancel()
    this.#timers.delete(id)
    if (!ended) return
    try {
      await this.#letGo(store, ended.id, ended)
    } catch (error) {
      logger.warn({ session: id, err: messageOf(error) }, 'releasing the keys of an invalidated session failed; retrying')
      this.#letGoLater(ended, store)
    }
  }

  close(): void {
    this.#isEnding = false
    this.#abandoned?.cancel()
    this.#abandoned = undefined
    this.#subscription?.close()
    for (const timer of this.#timers.values()) timer.cancel()
    this.#timers.clear()
  }

  /**
   * Throws unless the session's node exists and none of its checks is missing or critical. Returns the conditions that they stay unchanged.
   */
  #mustLive(session: Session): Compare[] {
    const { tables } = this.#options
    const refuse = (text: string) => new MeshError('invalid', `apply failed: ${text}`)
    const node = tables.node(session.node).value
    if (!node) throw new MeshError('invalid', 'apply failed: Missing node registration', { reason: 'node-missing' })
    const compare = [unchanged(keys.node(node.node), node)]
    for (const id of checksOf(session)) {
      const check = tables.checkOf(session.node, id)
      if (!check) throw refuse(`Missing check '${id}' registration`)
      if (check.status === 'critical') throw refuse(`Check '${id}' is in critical state`)
      compare.push(unchanged(keys.check(session.node, id), check))
    }
    return compare
  }

  /** Starts the session's timer. Without renewal a session may live between one and two TTLs; like Consul, this server waits two. */
  #arm(session: Session): void {
    const ttlMs = parseDuration(session.ttl) ?? 0
    if (ttlMs <= 0 || !this.#isEnding) return
    this.#timers.get(session.id)?.cancel()
    this.#timers.set(
      session.id,
      afterRunningFor(this.#options.clock, ttlMs * 2, () => this.#end(session.id, 'its TTL expired')),
    )
  }

  /** Checks the sessions that changed and those of nodes that changed. */
  async #sweep(changed: Changed): Promise<void> {
    const { tables } = this.#options
    const ids = changed ? subjectsOf(changed, 'session/') : []
    const sessions = changed
      ? new Set([
          ...ids.flatMap(id => tables.session(id).value ?? []),
          ...subjectsOf(changed, 'checks-node/').flatMap(node => tables.sessionsOfNode(node)),
        ])
      : tables.sessions().value
    // The server that ended a session may crash before it has cleaned up.
    if (changed ? ids.some(id => !tables.session(id).value) : this.#withoutSession().length > 0) this.#letGoAbandonedLater()
    for (const session of sessions) {
      const lost =
        !tables.node(session.node).value ||
        checksOf(session).some(id => (tables.checkOf(session.node, id)?.status ?? 'critical') === 'critical')
      if (lost) await this.#endNow(session.id, 'its node or one of its checks is gone or critical')
      else if (!this.#timers.has(session.id)) this.#arm(session)
    }
  }

  #letGoAbandonedLater(): void {
    const { clock, logger } = this.#options
    if (this.#abandoned || !this.#isEnding) return
    this.#abandoned = clock.after(abandonedMs, () => {
      this.#abandoned = undefined
      this.#letGoAbandoned().catch((error: unknown) => {
        logger.warn({ err: messageOf(error) }, 'releasing the keys of invalidated sessions failed; retrying')
        this.#letGoAbandonedLater()
      })
    })
  }

  /** Returns the ids of ended sessions that still have keys, prepared queries or a record of their locks. */
  #withoutSession(): string[] {
    const { tables } = this.#options
    const ofQueries = tables.preparedQueries().value.flatMap(({ session }) => session || [])
    return [...new Set([...tables.lockHolders(), ...tables.sessionLocks().keys(), ...ofQueries])].filter(id => !tables.session(id).value)
  }

  async #letGoAbandoned(): Promise<void> {
    const { tables } = this.#options
    for (const id of this.#withoutSession()) await this.#letGo(this.#leaderStore, id, tables.sessionLocks().get(id)?.ended)
  }

  #end(id: string, why: string): void {
    void this.#endNow(id, why)
  }

  async #endNow(id: string, why: string): Promise<void> {
    const { logger } = this.#options
    try {
      await this.#destroy(id, this.#leaderStore)
      logger.info({ session: id, why }, 'session ended')
    } catch (error) {
      logger.warn({ session: id, err: messageOf(error) }, 'invalidating a session failed; retrying')
      this.#timers.set(
        id,
        this.#options.clock.after(retryMs, () => this.#end(id, why)),
      )
    }
  }

  /** Retries until the keys of the ended session are released. */
  #letGoLater(session: Session, store: Store): void {
    this.#timers.set(
      session.id,
      this.#options.clock.after(retryMs, () => {
        this.#timers.delete(session.id)
        this.#letGo(store, session.id, session).catch(() => this.#letGoLater(session, store))
      }),
    )
  }

  /** Releases or deletes the keys of an ended session, and deletes the prepared queries bound to it. */
  async #letGo(store: Store, id: string, session: Ending | undefined): Promise<void> {
    const { tables } = this.#options
    while (tables.keysHeldBy(id).length > 0) {
      const lease = await this.#leaseDelays(store, id, session)
      await commit(store, tables, () => ({ result: undefined, ...this.#letting(id, session, lease) }))
    }
    if (tables.sessionLocks().has(id))
      await commit(store, tables, () => ({ result: undefined, ops: [{ op: 'delete', key: keys.sessionLocks(id) }] }))
    for (const bound of tables.preparedQueries().value.filter(each => each.session === id)) {
      await commit(store, tables, (): Proposal<void> => {
        const query = tables.preparedQuery(bound.id).value
        if (query?.session !== id) return { result: undefined }
        const ops = keys.ofQuery(query).map((key): Op => ({ op: 'delete', key }))
        return { result: undefined, ops, compare: [unchanged(keys.query(query.id), query)] }
      })
    }
  }

  get #leaderStore(): Store {
    return this.#options.leaderStore ?? this.#options.store
  }

  async #leaseDelays(store: Store, id: string, session: Ending | undefined): Promise<Lease | undefined> {
    const { tables } = this.#options
    return session && tables.keysHeldBy(id).length > 0 ? leaseDelays(store, session.lockDelayMs) : undefined
  }

  #letting(id: string, session: Ending | undefined, delays: Lease | undefined): { ops: Op[]; compare: Compare[] } {
    const { tables } = this.#options
    const ops: Op[] = []
    const compare: Compare[] = []
    let bytes = 0
    for (const record of tables.keysHeldBy(id).slice(0, maxKeysAtOnce)) {
      bytes += record.value?.length ?? 0
      if (bytes > maxBytesAtOnce && ops.length > 0) break
      if (delays) ops.push(startDelay(record.key, delays))
      ops.push(
        session?.behavior === 'delete' ? { op: 'delete', key: keys.kv(record.key) } : putRecord(keys.kv(record.key), released(record)),
      )
      compare.push(unchanged(keys.kv(record.key), record))
    }
    return { ops, compare }
  }
}

function subjectsOf(topics: ReadonlySet<string>, prefix: string): string[] {
  return [...topics].filter(topic => topic.startsWith(prefix)).map(topic => topic.slice(prefix.length))
}

function released({ key: _key, session: _session, ...record }: KvRecord): object {
  return record
}

/** Validates a session's own fields, without reading the catalog, and uses Consul's error texts. */
function checkSession(request: NewSession, minTtlMs: number): Session {
  const refuse = (text: string) => new MeshError('invalid', text)
  const { behavior, ttl } = request
  if (!['', 'release', 'delete'].includes(behavior)) throw refuse(`Invalid Behavior setting '${behavior}'`)
  const ttlMs = ttl === '' ? 0 : parseDuration(ttl)
  if (ttlMs === undefined) throw refuse(`Session TTL '${ttl}' invalid: time: invalid duration ${JSON.stringify(ttl)}`)
  const { maxTtlMs, maxLockDelayMs } = sessionLimits
  if (ttlMs !== 0 && (ttlMs < minTtlMs || ttlMs > maxTtlMs)) {
    throw refuse(
      `Invalid Session TTL '${Math.round(ttlMs * 1e6)}', must be between [${formatDuration(minTtlMs)}=${formatDuration(maxTtlMs)}]`,
    )
  }
  return {
    ...request,
    id: randomUUID(),
    behavior: behavior || 'release',
    lockDelayMs: Math.min(Math.max(request.lockDelayMs, 0), maxLockDelayMs),
    createIndex: 0,
    modifyIndex: 0,
  }
}
