/**
 * Connects a session's state machine to its gRPC stream, timer, importer and exporter, and makes no protocol decisions itself. Reading
 * pauses while the import queue is full or the peer has used up its CPU budget. It never pauses because of unsent data: two peers that each
 * stop reading until their own writes complete would deadlock.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { logInternalError } from '../../../lib/internal-error.ts'
import type { Logger } from '../../../lib/log.ts'
import { TokenBucket } from '../../../lib/time/token-bucket.ts'
import type { ReplicationMessage } from '../../../wire/gen/peerstream.ts'
import { extensionsOf, readHeartbeat, type Extensions } from '../../../wire/peering/freshness.ts'
import { grpcCodes } from '../../../wire/peering/peer-stream.ts'
import type { Changed, Tables } from '../../state/catalog/tables/tables.ts'
import type { SessionMonitor } from '../../lib/session-monitor.ts'
import type { Term } from '../../state/store/leader-election.ts'
import { OwedAnswers } from './answers.ts'
import type { Exporter } from './exporter.ts'
import type { Importer } from './importer.ts'
import type { ExportedResources } from './outbox.ts'
import { step } from './session.ts'
import { newSession, nextTickMs, type Effect, type Event, type Identity, type SessionStatus, type Status } from './session-state.ts'

/** The gRPC stream below a session, the same for dialer and acceptor. */
export interface Link {
  /** `taken` is called once the transport has written the message; after a broken stream it may never be called. */
  send(message: ReplicationMessage, taken: () => void): void
  halfClose(): void
  close(status: Status): void
  pause(): void
  resume(): void
  /** Monitor of the stream's connection; absent until the connection is up. */
  monitor?: Pick<SessionMonitor, 'rttMs' | 'sinceDataMs'> | undefined
}

/** Receives the events of a stream. */
export interface StreamHandler {
  /** `marked` is true if the accepted Open announced digest support (wire/peering/freshness.ts). `extensions` has what else it asked for. */
  open(marked?: boolean, extensions?: Extensions): void
  receive(message: ReplicationMessage): void
  ended(error: Status | undefined): void
}

export interface DriverOptions {
  identity: Identity
  link: Link
  /** This server's leadership term. The stream closes when the term ends, so that a process that was paused does not send outdated data. */
  term: Pick<Term, 'holds'>
  tables: Tables
  exporter: Exporter
  importer: Importer
  clock: Clock
  logger: Logger
  /** Status of the previous stream of this peering. */
  previous?: SessionStatus
  /** Called when the peer has deleted the peering. */
  onTerminated: () => void
  /** Called once, after the last effect. */
  onClosed: (status: SessionStatus) => void
}

/** An audit, which checks that the store still holds the imported data, reads all of that data. So it runs at most this often. */
const auditSpacingMs = 500
/** Log lines that one stream may cause within `noticeWindowMs`, so that a misbehaving peer cannot fill the disk. */
const maxNotices = 20
const noticeWindowMs = 10_000
/**
 * CPU budget for reading one peer's messages, in ms. Storing the messages and updating snapshots takes about twice that time in addition.
 * `perMessage` accounts for the transport. `maxPause` stays far below the heartbeat timeout.
 */
const importTime = { burst: 3000, perSecond: 100, perMessage: 0.1, maxPause: 5000 }

export class SessionDriver {
  readonly #options: DriverOptions
  #state: ReturnType<typeof newSession>
  #timer: Timer | undefined
  #subscription: { close(): void } | undefined
  /**
   * The topics (names of catalog data) that the last read of the exports depended on. `#waitedOn` has those that the subscription watches.
   */
  #topics: readonly string[] = []
  #waitedOn: readonly string[] = []
  #exported: ExportedResources | undefined
  readonly #events: Event[] = []
  #stepping = false
  #untaken = 0
  readonly #owed = new OwedAnswers()
  #paused = false
  readonly #importTime = new TokenBucket(importTime.burst, importTime.perSecond)
  #throttle: Timer | undefined
  #lastHeardMs: number
  #auditedMs = -Infinity
  #notices = { sinceMs: -Infinity, count: 0 }

  constructor(options: DriverOptions) {
    this.#options = options
    this.#state = newSession(options.identity, this.#now(), options.previous)
    this.#lastHeardMs = options.clock.monotonicMs()
  }

  get status(): SessionStatus {
    return this.#state.status
  }

  /** Time since the last message of the peer, or the last part of a large one. */
  get silentMs(): number {
    return Math.min(this.#options.clock.monotonicMs() - this.#lastHeardMs, this.#sinceDataMs)
  }

  get rttMs(): number | undefined {
    return this.#options.link.monitor?.rttMs
  }

  get #sinceDataMs(): number {
    return this.#options.link.monitor?.sinceDataMs ?? Infinity
  }

  /** Starts the session; `link` must be up. */
  open(marked = false, extensions?: Extensions): void {
    this.#options.exporter.extensions = extensions
    this.#options.exporter.isMarked = marked
    this.dispatch({ type: 'opened', marked })
    this.#followExports()
  }

  /** Reads all exports, and subscribes to what they depend on. That differs by the peer's extensions, which a dialer learns later. */
  #followExports(): void {
    this.#subscription?.close()
    this.#readExports()
    if (this.#state.phase === 'closed') return
    this.#subscription = this.#options.tables.subscribe(
      () => (this.#waitedOn = this.#topics),
      changed => this.#readExports(changed),
    )
  }

  receive(message: ReplicationMessage): void {
    this.#lastHeardMs = this.#options.clock.monotonicMs()
    if (readHeartbeat(message)?.digest) this.#audit()
    const { exporter } = this.#options
    if (!exporter.extensions && this.#state.phase === 'open') {
      exporter.extensions = extensionsOf(message)
      if (exporter.extensions) this.#followExports()
    }
    this.dispatch({ type: 'message', message })
    this.#chargeImport(this.#lastHeardMs)
  }

  #chargeImport(sinceMs: number): void {
    const { clock } = this.#options
    const nowMs = clock.monotonicMs()
    // Cap the time that is charged to the CPU budget, because the process may have been suspended rather than working.
    this.#importTime.charge(nowMs, Math.min(nowMs - sinceMs, importTime.burst) + importTime.perMessage)
    const waitMs = Math.min(this.#importTime.waitMs(nowMs), importTime.maxPause)
    if (waitMs === 0 || this.#throttle || this.#state.phase === 'closed') return
    this.#throttle = clock.after(waitMs, () => {
      this.#throttle = undefined
      this.#settle()
    })
    this.#settle()
  }

  /**
   * Before a digest is compared, checks that the store still holds what was imported. Skipped within `auditSpacingMs` of the last audit.
   */
  #audit(): void {
    const { clock, importer } = this.#options
    if (clock.monotonicMs() - this.#auditedMs < auditSpacingMs) return
    this.#auditedMs = clock.monotonicMs()
    this.dispatch({ type: 'audited', ...importer.audit() })
  }

  dispatch(event: Event): void {
    this.#events.push(this.#options.term.holds ? event : { type: 'leave' })
    if (this.#stepping) return
    this.#stepping = true
    try {
      for (let next = this.#events.shift(); next; next = this.#events.shift()) {
        const [state, effects] = step(this.#state, next, this.#now())
        this.#state = state
        for (const effect of effects) this.#carryOut(effect)
      }
    } catch (error) {
      this.#fail(error)
    } finally {
      this.#stepping = false
    }
    if (this.#state.phase === 'closed') this.#timer?.cancel()
    else this.#settle()
  }

  /** An internal error ends this stream, never the process. */
  #fail(error: unknown): void {
    const { logger, identity, link } = this.#options
    logInternalError(logger, error, 'handling a peering stream; it is closed', { peer: identity.peerName })
    this.#events.length = 0
    const [state, effects] = step(this.#state, { type: 'leave' }, this.#now())
    this.#state = state
    if (effects.length > 0) this.#finish({ code: grpcCodes.internal, message: 'internal error' })
    else link.close({ code: grpcCodes.internal, message: 'internal error' })
  }

  #finish(status: Status): void {
    this.#subscription?.close()
    this.#throttle?.cancel()
    this.#timer?.cancel()
    this.#options.link.close(status)
    this.#options.onClosed(this.#state.status)
  }

  #carryOut(effect: Effect): void {
    const { link, importer, identity } = this.#options
    switch (effect.type) {
      case 'send':
        if (!this.#owed.keep(effect.message, this.#untaken)) this.#send(effect.message)
        break
      case 'store':
        void importer.apply(effect.change).then(error => this.dispatch({ type: 'stored', ticket: effect.ticket, error }))
        break
      case 'read-exports':
        this.#readCurrentExports().catch(error => this.#fail(error))
        break
      case 'terminated':
        this.#options.onTerminated()
        break
      case 'half-close':
        link.halfClose()
        break
      case 'close':
        this.#finish(effect.status)
        break
      case 'notice':
        this.#notice({ peer: identity.peerName, ...effect.fields }, effect.message)
        break
    }
  }

  #notice(fields: Record<string, unknown>, message: string): void {
    const { clock, logger } = this.#options
    const nowMs = clock.monotonicMs()
    if (nowMs - this.#notices.sinceMs >= noticeWindowMs) {
      const unsaid = this.#notices.count - maxNotices
      if (unsaid > 0) logger.warn({ peer: fields['peer'], lines: unsaid }, 'further refusals of this peer were not logged')
      this.#notices = { sinceMs: nowMs, count: 0 }
    }
    this.#notices.count += 1
    if (this.#notices.count <= maxNotices) logger.warn(fields, message)
  }

  #send(message: ReplicationMessage): void {
    this.#untaken += 1
    this.#options.link.send(message, () => this.#taken())
  }

  #taken(): void {
    this.#untaken -= 1
    if (this.#untaken > 0) return
    for (const answer of this.#owed.takeAll()) this.#send(answer)
    this.dispatch({ type: 'drained' })
  }

  #readExports(changed?: Changed): void {
    try {
      const { exported, topics } = this.#options.exporter.read(
        this.#exported && { changed, waitedOn: this.#waitedOn, exported: this.#exported },
      )
      this.#topics = topics
      this.#exported = exported
      this.dispatch({ type: 'exports-changed', exported })
    } catch (error) {
      this.#fail(error)
    }
  }

  /** Reads what is exported once the tables have caught up with the store. */
  async #readCurrentExports(): Promise<void> {
    const { tables, exporter } = this.#options
    await tables.current()
    if (this.#state.phase === 'closed') return
    const { exported, topics } = exporter.read()
    this.#topics = topics
    this.#exported = exported
    this.dispatch({ type: 'exports-read', exported })
  }

  /** Sets the timer, and pauses or resumes reading, as the state requires. */
  #settle(): void {
    const { clock, link } = this.#options
    this.#timer?.cancel()
    const due = nextTickMs(this.#state)
    if (due !== Infinity)
      this.#timer = clock.after(Math.max(0, due - clock.monotonicMs()), () =>
        this.dispatch({ type: 'tick', sinceDataMs: this.#sinceDataMs }),
      )
    const holding = this.#state.holding || this.#throttle !== undefined
    if (holding === this.#paused) return
    this.#paused = holding
    if (holding) link.pause()
    else link.resume()
  }

  #now(): { monoMs: number; wallMs: number } {
    return { monoMs: this.#options.clock.monotonicMs(), wallMs: this.#options.clock.nowMs() }
  }
}
