/**
 * Dials a peer and keeps one stream open. When a stream closes, the dialer soon tries the next address, because only the peer's leader
 * accepts streams. Once all addresses have failed, the backoff grows with each failure, until a stream receives something. When the peer
 * stops listing the address in use, the dialer moves to a listed one without waiting for the stream to fail.
 */
import { Backoff } from '../../../lib/time/backoff.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Term } from '../../state/store/leader-election.ts'
import type { ReplicationMessage } from '../../../wire/gen/peerstream.ts'
import { readHeartbeat } from '../../../wire/peering/freshness.ts'
import { grpcCodes, typeUrls } from '../../../wire/peering/peer-stream.ts'
import type { Link, StreamHandler } from './driver.ts'
import { OutageLog } from './outage-log.ts'
import { probeServers, RecentProbe } from './server-probe.ts'
import type { Status } from './session-state.ts'
import type { PeerTransport, Target } from './transport.ts'
import { streamRefusal } from './warnings.ts'

export interface DialerOptions {
  transport: PeerTransport
  clock: Clock
  /** Returns a number between 0 and 1, for jitter. */
  random: () => number
  logger: Logger
  peer: string
  /** Addresses in the order to dial them, read before every attempt. */
  targets: () => Target[]
  /** This server's leadership term. The dialer dials only while the term lasts. */
  term: Pick<Term, 'holds'>
  /** Called when a stream is up; returns the handler of its messages. */
  begin: (link: Link) => StreamHandler
  /** Called when the first message of a stream arrives. */
  onAnswer?: (target: Target, first: ReplicationMessage) => void
}

/**
 * Waits between attempts: after ordinary failures, after the peer asked for a quick reconnect, and when the peer no longer knows this
 * peering.
 */
const waits = {
  ordinary: { firstMs: 300, maxMs: 3000, jitter: 0.5 },
  // Used after `eagerFailures`. A peer that returns after an hour is still found within seconds.
  down: { firstMs: 6000, maxMs: 6000, jitter: 0.3 },
  // The peer's servers refuse streams until they have elected a leader.
  again: { firstMs: 8, maxMs: 1000, jitter: 0.25 },
  // Used while untried addresses remain. It is not zero: a server must notice that the previous stream has closed before it is dialled
  // again.
  next: { firstMs: 100, maxMs: 100, jitter: 0.5 },
  oversized: { firstMs: 8192, maxMs: 8192, jitter: 0.1 },
  unwanted: { firstMs: 60_000, maxMs: 300_000, jitter: 0.25 },
} as const
const eagerFailures = 20

type WaitKind = keyof typeof waits

/** Connect timeout when there are several addresses. It grows each time that all of them have failed. */
const connectMs = 3000
/** Delay before moving to a newly listed address, so that the initial data has been exchanged and the address list has settled. */
const moveAfterMs = 30_000
/**
 * Delay after which a stream is reopened if the peer has reported a duplicate stream. Consul keeps the stream of a vanished dialer for 50
 * s. It refuses the first new stream and accepts the second, but shows the peering as FAILING once the old stream has closed. Opening
 * another stream after that time corrects the state.
 */
const doubledMs = 60_000

export class Dialer {
  readonly #options: DialerOptions
  readonly #backoffs: Record<WaitKind, Backoff>
  #attempt = 0
  /** Failed attempts since the last stream that worked. */
  #failures = 0
  /** Whether the current stream has received a message from a server that accepted it. */
  #hasLived = false
  /** The address list of the last attempts. When it changes, dialling starts with its first address. */
  #ring: readonly string[] = []
  #timer: Timer | undefined
  #current: { link: Link; ended: Promise<void>; target: Target } | undefined
  /** Set if this dialer closed the stream in order to open another: the kind of backoff to apply. */
  #reopening: WaitKind | undefined
  #moveTimer: Timer | undefined
  /** Whether the peer refused a stream because it still had another one. */
  #isDoubled = false
  #doubledTimer: Timer | undefined
  #stopped = false
  readonly #outage: OutageLog
  readonly #probe: RecentProbe
  /** The status with which the last stream ended. */
  lastStatus: Status | undefined

  constructor(options: DialerOptions) {
    this.#options = options
    this.#outage = new OutageLog(options)
    this.#probe = new RecentProbe(options.clock)
    this.#backoffs = {
      ordinary: new Backoff(waits.ordinary, options.random),
      down: new Backoff(waits.down, options.random),
      again: new Backoff(waits.again, options.random),
      next: new Backoff(waits.next, options.random),
      oversized: new Backoff(waits.oversized, options.random),
      unwanted: new Backoff(waits.unwanted, options.random),
    }
  }

  start(): void {
    if (!this.#stopped) this.#dial()
  }

  /** Stops dialling. A running stream is closed at once if `cancel` is set, and otherwise continues until it ends. */
  async stop({ cancel }: { cancel: boolean }): Promise<void> {
    this.#stopped = true
    this.#timer?.cancel()
    this.#moveTimer?.cancel()
    this.#doubledTimer?.cancel()
    if (cancel) this.#current?.link.close({ code: grpcCodes.cancelled, message: 'the dialer stops' })
    await this.#current?.ended
  }

  /** Says why the peer cannot be reached. Call this only while it does not answer. */
  fault(): ReturnType<RecentProbe['read']> {
    const { probe } = this.#options.transport
    const targets = this.#options.targets().filter(each => !each.isLocal && !each.former)
    return probe && targets[0] && this.#probe.read(() => probeServers(targets, probe))
  }

  /** Call when the addresses have changed. */
  readdress(): void {
    this.#moveTimer?.cancel()
    if (!this.#stopped) this.#moveTimer = this.#options.clock.after(moveAfterMs, () => this.#move())
  }

  #move(): void {
    const current = this.#current
    const isGiven = (target: Target) => this.#options.targets().some(each => !each.former && each.address === target.address)
    if (this.#stopped || !current || isGiven(current.target)) return
    this.#reopening = 'again'
    current.link.close({ code: grpcCodes.cancelled, message: 'the peer addresses have changed' })
  }

  #renew(link: Link): void {
    if (this.#stopped || this.#current?.link !== link) return
    this.#isDoubled = false
    this.#attempt -= 1
    // Back off before dialling again, because the peer's server has to notice the end of this stream before the next one arrives.
    this.#reopening = 'ordinary'
    link.close({ code: grpcCodes.cancelled, message: 'the peer had two streams' })
  }

  #dial(): void {
    const { transport, clock, term, logger, peer } = this.#options
    if (!term.holds) {
      this.#again('again')
      return
    }
    const targets = this.#options.targets()
    const ring = targets.map(each => each.address)
    if (ring.join() !== this.#ring.join()) this.#attempt = 0
    this.#ring = ring
    const target = targets[this.#attempt % Math.max(1, targets.length)]
    this.#attempt += 1
    if (!target) {
      logger.warn({ peer }, 'peer has no address to dial')
      this.#again('ordinary')
      return
    }
    const rounds = Math.floor(this.#failures / ring.length)
    this.#current = {
      ...transport.openStream(
        ring.length > 1 ? { ...target, connectMs: connectMs * (1 + rounds) } : { ...target, mayBeBusy: rounds > 1 },
        link => this.#begin(target, link),
        clock,
        status => this.#over(target, status),
      ),
      target,
    }
  }

  #begin(target: Target, link: Link): StreamHandler {
    const { begin, onAnswer } = this.#options
    const handler = begin(link)
    let answered = false
    return {
      open: marked => handler.open(marked),
      ended: error => handler.ended(error),
      receive: message => {
        // A follower sends the current server addresses before it refuses the stream.
        const isTurnedAway = !answered && isAddresses(message)
        if (!answered && !isTurnedAway) {
          this.#outage.over(target.address)
          onAnswer?.(target, message)
          // Only a Consul peer needs the stream to be reopened (`doubledMs`). An isthmus peer starts with a heartbeat that announces digest
          // support.
          if (readHeartbeat(message)?.marked) this.#isDoubled = false
          if (this.#isDoubled) this.#doubledTimer = this.#options.clock.after(doubledMs, () => this.#renew(link))
        }
        if (!isTurnedAway) {
          this.#hasLived = answered = true
          this.#outage.heard()
        }
        handler.receive(message)
      },
    }
  }

  #over(target: Target, status: Status): void {
    this.#current = undefined
    this.lastStatus = status
    if (this.#hasLived) for (const backoff of Object.values(this.#backoffs)) backoff.reset()
    this.#failures = this.#hasLived ? 1 : this.#failures + 1
    this.#hasLived = false
    if (this.#stopped) return
    this.#doubledTimer?.cancel()
    if (this.#reopening) {
      this.#again(this.#reopening)
      this.#reopening = undefined
      return
    }
    if (streamRefusal(status) === 'duplicate') this.#isDoubled = true
    this.#outage.ended(target.address, status)
    const kind = waitKind(status)
    if (kind !== 'ordinary') this.#again(kind)
    else if (this.#failures % this.#ring.length > 0) this.#again('next')
    else this.#again(this.#failures > eagerFailures * this.#ring.length ? 'down' : kind)
  }

  #again(kind: WaitKind): void {
    if (this.#stopped) return
    this.#timer = this.#options.clock.after(this.#backoffs[kind].nextMs(), () => this.#dial())
  }
}

function isAddresses({ Payload: payload }: ReplicationMessage): boolean {
  return payload?.$case === 'response' && payload.value.ResourceURL === typeUrls.addresses
}

function waitKind(status: Status): WaitKind {
  const { code } = status
  if (code === grpcCodes.failedPrecondition && status.refusal !== 'held') return 'again'
  if (code === grpcCodes.resourceExhausted) return 'oversized'
  // The peer deleted or forgot this peering; that rarely changes, so retry slowly.
  if (code === grpcCodes.aborted || streamRefusal(status) === 'deleted') return 'unwanted'
  return 'ordinary'
}
