/**
 * One peering at runtime: its importer, its exporter and, while connected, its stream. Imported data stays when the stream ends, until the
 * peer changes it or the peering is deleted.
 */
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { freshnessLimits } from '../../../mesh/peering/freshness.ts'
import type { PeeringHealth } from '../../../mesh/peering/peering-health.ts'
import { hasEnded, type Peering, type PeeringState, type StreamStatus } from '../../../mesh/peering/peering.ts'
import { grpcCodes } from '../../../wire/peering/peer-stream.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Term } from '../../state/store/leader-election.ts'
import { Dialer, type DialerOptions } from './dialer.ts'
import { SessionDriver, type Link, type StreamHandler } from './driver.ts'
import type { Exporter } from './exporter.ts'
import type { Importer } from './importer.ts'
import { followClock, type Identity, type SessionStatus } from './session-state.ts'
import type { PeerTransport, Target } from './transport.ts'

export interface LiveOptions {
  build?: string | undefined
  id: string
  name: string
  /** This server's leadership term. The streams close when it is over. */
  term: Pick<Term, 'holds' | 'number'>
  tables: Tables
  importer: Importer
  exporter: Exporter
  transport: PeerTransport
  clock: Clock
  random: () => number
  logger: Logger
  onTerminated: () => void
  /** Called each time that a second dialer is noticed. */
  onCopy: () => void
}

/** Facts from a dialer's Open message. */
export interface OpenedStream {
  /** Whether this is the first stream after a peering token was redeemed. */
  anew: boolean
  /** The leadership term in the dialer's cluster; 0 if unknown. */
  term: number
}

/** After an establish request, the peering shows ESTABLISHING for at least this long, because API clients wait for that state. */
const establishingMs = 60
/** A stream that received nothing for this long may be replaced by a new one of the same dialer. Heartbeats come every 15 s. */
const presumedDeadMs = 20_000
/** How long a second dialer is reported after it was last noticed. */
const duplicateMs = 60_000

export class PeeringRuntime {
  readonly id: string
  readonly name: string
  readonly #options: LiveOptions
  readonly #importer: Importer
  #driver: SessionDriver | undefined
  #last: SessionStatus | undefined
  #dialer: Dialer | undefined
  #establishedAtMs = -Infinity
  #peerTerm = 0
  #refusedAtMs = Infinity
  #duplicateAtMs = -Infinity
  #closed = false

  constructor(options: LiveOptions) {
    this.id = options.id
    this.name = options.name
    this.#options = options
    this.#importer = options.importer
  }

  /** Dials until stopped. */
  dial(identity: Identity, targets: () => Target[], justEstablished: boolean, onAnswer: NonNullable<DialerOptions['onAnswer']>): void {
    const { transport, clock, random, logger, name, term } = this.#options
    if (justEstablished) this.#establishedAtMs = clock.monotonicMs()
    const begin = (link: Link) => this.begin(identity, link)
    this.#dialer = new Dialer({ transport, clock, random, logger, peer: name, term, targets, begin, onAnswer })
    this.#dialer.start()
  }

  /** Call when the peer sent new server addresses. */
  readdress(): void {
    this.#dialer?.readdress()
  }

  /** Time since the last message of the peer; undefined without a stream. */
  get silentMs(): number | undefined {
    return this.#driver?.silentMs
  }

  /** Why the last stream ended, until the peer answers on another one. */
  get lastError(): SessionStatus['error'] {
    return this.#driver?.status.alive ? undefined : this.#last?.error
  }

  get rttMs(): number | undefined {
    return this.#driver?.rttMs
  }

  /**
   * Whether a live stream exists that a dialer of this leadership term must not replace. A later leader of the dialer's cluster may always
   * replace it. A refusal is recorded for `hasDuplicate`.
   */
  refusesStream(term: number): boolean {
    if (this.#driver === undefined || this.#driver.silentMs >= presumedDeadMs || term > this.#peerTerm) return false
    const nowMs = this.#options.clock.monotonicMs()
    // A restarted dialer is refused too, but its former stream stays silent between the attempts.
    if (nowMs - this.#driver.silentMs > this.#refusedAtMs) {
      this.#duplicateAtMs = nowMs
      this.#options.onCopy()
    }
    this.#refusedAtMs = nowMs
    return true
  }

  /** Whether a second dialer with the peer's secret keeps connecting, as the copy of a virtual machine does. */
  get hasDuplicate(): boolean {
    return this.#options.clock.monotonicMs() - this.#duplicateAtMs < duplicateMs
  }

  forgetDuplicate(): void {
    this.#duplicateAtMs = -Infinity
  }

  dialFault(): PeeringHealth['fault'] {
    return this.#dialer?.fault()
  }

  /** Starts a session on a stream and ends the previous one. */
  begin(identity: Identity, link: Link, { anew, term: peerTerm }: OpenedStream = { anew: false, term: 0 }): StreamHandler {
    this.#importer.mayChangeTrustDomain = anew
    this.#peerTerm = peerTerm
    this.#refusedAtMs = Infinity
    this.#driver?.dispatch({ type: 'ended', error: { code: 2, message: 'replaced by a new stream of the same peer' } })
    const { term, tables, exporter, clock, logger } = this.#options
    const driver: SessionDriver = new SessionDriver({
      identity: {
        ...identity,
        build: this.#options.build,
        isUnverified: tables.peering(this.name).value?.isUnverified,
        generations: { own: tables.generation, seen: tables.peering(this.name).value?.peerGeneration ?? 0 },
      },
      link,
      term,
      tables,
      exporter,
      importer: this.#importer,
      clock,
      logger,
      previous: this.#last,
      onTerminated: this.#options.onTerminated,
      onClosed: status => {
        this.#last = status
        if (this.#driver === driver) this.#driver = undefined
      },
    })
    this.#driver = driver
    return {
      open: (marked, extensions) => driver.open(marked, extensions),
      receive: message => driver.receive(message),
      ended: error => driver.dispatch(error ? { type: 'ended', error } : { type: 'ended' }),
    }
  }

  /**
   * Tells the peer that the peering is deleted, if connected. Resolves when the stream has ended, within a second. Returns true if the
   * dialled peer has acknowledged it.
   */
  async terminate(): Promise<boolean> {
    this.#closed = true
    const driver = this.#driver
    const stopped = this.#dialer?.stop({ cancel: false })
    driver?.dispatch({ type: 'terminate' })
    await stopped
    await this.#importer.close()
    return driver !== undefined && this.#dialer?.lastStatus?.code === grpcCodes.ok
  }

  /** Stops dialling and storing. A stream that is closing may finish, unless `cancel` is set. */
  async stop({ cancel }: { cancel: boolean }): Promise<void> {
    this.#closed = true
    if (cancel) this.leave()
    void this.#dialer?.stop({ cancel })
    await this.#importer.close()
  }

  /** Ends the stream, if there is one, and asks the peer to reconnect at once. */
  leave(): void {
    this.#driver?.dispatch({ type: 'leave' })
  }

  /** True while a stream that the peer dialled is up. */
  get isDialled(): boolean {
    return this.#driver !== undefined && this.#dialer === undefined
  }

  get status(): SessionStatus | undefined {
    const status = this.#driver?.status ?? this.#last
    const { clock } = this.#options
    if (status) followClock(status, { monoMs: clock.monotonicMs(), wallMs: clock.nowMs() })
    return status
  }

  /** The state to show instead of the stored one. A peering that receives nothing is not ACTIVE. */
  stateOf(peering: Peering): PeeringState {
    if (hasEnded(peering) || this.#closed) return peering.state
    const driver = this.#driver
    if (!driver) return this.#last?.error ? 'FAILING' : peering.state
    if (driver.silentMs > freshnessLimits.silentMs) return 'FAILING'
    const tooSoon = this.#options.clock.monotonicMs() - this.#establishedAtMs < establishingMs
    if (driver.status.alive && !tooSoon) return 'ACTIVE'
    return this.#last?.error && !tooSoon ? 'FAILING' : peering.state
  }
}

/** Go's zero time, which Consul shows while a stream exists and nothing has happened on it. */
const zeroTime = '0001-01-01T00:00:00Z'

export function streamStatusOf(status: SessionStatus | undefined): StreamStatus {
  const names = (list: string[] | undefined) => (list === undefined || list.length === 0 ? null : list)
  const date = (ms: number | undefined, none: string | null) => (ms === undefined ? none : new Date(ms).toISOString())
  if (!status) return { importedServices: null, exportedServices: null, lastHeartbeat: null, lastReceive: null, lastSend: null }
  return {
    importedServices: names(status.importedServices),
    exportedServices: names(status.exportedServices),
    lastHeartbeat: date(status.lastHeartbeatMs, null),
    lastReceive: date(status.lastReceiveMs, zeroTime),
    lastSend: date(status.lastSendMs, zeroTime),
  }
}
