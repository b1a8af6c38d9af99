/**
 * The reverse sessions that the gateways of one peer have dialled to this gateway. Each connection to a service of that peer becomes a
 * stream on one of them. Connections are spread over the peer's nearest gateways. On each gateway, the connections of one service share a
 * session, and different services use different sessions if there are enough. Sessions that are congested by a slow link are avoided.
 */
import type { TLSSocket } from 'node:tls'
import { isClearlyLonger } from '../../../mesh/balance/distances.ts'
import type { TimerWheel } from '../../io/timer-wheel.ts'
import { linkLimits, linkProfiles } from '../../link/timing.ts'
import { MuxSession } from '../../mux/session.ts'
import type { MuxStream } from '../../mux/stream.ts'
import { acceptanceOf } from '../../upstream/tcp-session.ts'
import type { SessionName } from './handshake.ts'
import { reverseLimits, sessionLimits } from './limits.ts'

interface Accepted extends SessionName {
  session: MuxSession
  /** Open streams by service. */
  streams: Map<string, number>
  /** The peer seldom pings this session, so its path may be gone. */
  isQuiet: boolean
}

export type NoStream = 'no-session' | 'limit'

export class AcceptedSessions {
  readonly #timers: TimerWheel
  readonly #outageToleranceMs: () => number | undefined
  readonly #sessions = new Set<Accepted>()
  readonly #waiting = new Set<() => void>()
  /** When this gateway started or last received a GOAWAY. New sessions are expected shortly after either event. */
  #plannedMs = performance.now()
  /** Until this time, the peer is expected to notice the loss of a quiet session, and to replace it. */
  #replacedByMs: number

  /** Connections wait for the peer's first session until `expectedInMs` has passed. */
  constructor(timers: TimerWheel, outageToleranceMs: () => number | undefined, expectedInMs = 0) {
    this.#replacedByMs = performance.now() + expectedInMs
    this.#outageToleranceMs = outageToleranceMs
    this.#timers = timers
  }

  get usable(): number {
    return this.#usable().length
  }

  get isQuiet(): boolean {
    return [...this.#sessions].every(each => each.isQuiet)
  }

  /** The round-trip time to the farthest gateway; 0 if unknown. */
  get rttMs(): number {
    return Math.max(0, ...this.#usable().map(({ session }) => session.link.rttMs))
  }

  /**
   * Adds a session, or returns undefined if the peer has too many. `onClose` receives the peer's fault, or an empty string if there was
   * none.
   */
  add(socket: TLSSocket, name: SessionName, onClose: (fault: string) => void): MuxSession | undefined {
    for (const { gateway, number, session } of this.#sessions) if (gateway === name.gateway && number === name.replaces) session.destroy()
    if (this.#sessions.size >= reverseLimits.sessionsPerPeer) return undefined
    const session = new MuxSession(socket, {
      role: 'client',
      limits: sessionLimits,
      profile: linkProfiles.reverseAcceptor,
      timers: this.#timers,
      outageToleranceMs: this.#outageToleranceMs,
      use: () => ({
        isIdle: accepted.isQuiet,
        isAwaited: this.#sessions.size > 1 && [...this.#sessions].some(each => each.gateway === name.gateway && each.session.link.isSilent),
      }),
      onQuiet: isQuiet => (accepted.isQuiet = isQuiet),
      onGoAway: () => (this.#plannedMs = performance.now()),
      onClose: () => {
        this.#sessions.delete(accepted)
        this.#expectReplacement(accepted)
        // A reset after an outage shows that the network is back. The peer has given this session up, and its next dial is on its way.
        if (session.link.isStalled && session.fault === '')
          this.#replacedByMs = Math.max(this.#replacedByMs, performance.now() + reverseLimits.connectMs)
        onClose(session.fault)
      },
    })
    // This tells the peer that the session may become quiet.
    session.announceQuiet(false)
    session.link.ping()
    const accepted: Accepted = { ...name, session, streams: new Map(), isQuiet: false }
    this.#replacedByMs = 0
    this.#sessions.add(accepted)
    for (const wake of this.#waiting) wake()
    return session
  }

  /** Opens a stream, and sends the ClientHello of a connection. That is no call data, so it is repeated if its session stalls. */
  async open(service: string, hello: Buffer): Promise<MuxStream | NoStream> {
    const deadlineMs = performance.now() + linkLimits.redialWaitMs
    if (this.usable === 0 && performance.now() - this.#plannedMs < reverseLimits.plannedMs) await this.#nextSession(reverseLimits.awaitMs)
    while (performance.now() < deadlineMs) {
      const stream = this.#openOnBest(service)
      if (typeof stream === 'string') {
        for (const each of this.#sessions) this.#expectReplacement(each)
        if (stream === 'limit' || (performance.now() >= this.#replacedByMs && !this.#mayResume())) return stream
        await this.#nextSession(reverseLimits.tickMs)
        continue
      }
      stream.write(hello)
      if (await this.#isAccepted(stream, deadlineMs)) return stream
      if (stream.wasReset && !stream.session.isClosed && !stream.session.leaving) return 'limit'
    }
    return 'no-session'
  }

  /** Waits for the peer to accept a stream. Closes the stream if its session stalls while another one could carry it. */
  async #isAccepted(stream: MuxStream, deadlineMs: number): Promise<boolean> {
    const { link } = stream.session
    if (link.silentForMs > reverseLimits.tickMs) link.ping()
    const watch = { check: () => void (link.isStalled && this.usable > 0 && stream.destroy()) }
    this.#timers.add(watch)
    const outcome = await acceptanceOf(stream.pause(), deadlineMs - performance.now())
    this.#timers.delete(watch)
    return outcome === 'accepted'
  }

  /** A peer that has only just fallen silent may be paused or overloaded. A directly dialled gateway would get as long to answer. */
  #mayResume(): boolean {
    return [...this.#sessions].some(({ session }) => !session.leaving && session.link.overdueMs < reverseLimits.connectMs)
  }

  #expectReplacement({ isQuiet, session }: Accepted): void {
    // If the peer also has a busy session, its callers should fail over at once.
    if (!isQuiet || session.leaving || !this.isQuiet) return
    // After an outage, a quiet peer takes seconds to dial again. Calls wait for that if the outage was a tolerable one.
    const outageMs = session.link.isStalled ? (this.#outageToleranceMs() ?? linkLimits.outageToleranceMs) : 0
    this.#replacedByMs = Math.max(this.#replacedByMs, performance.now() - session.link.silentForMs + outageMs + linkLimits.redialWaitMs)
  }

  #openOnBest(service: string): MuxStream | NoStream {
    const all = [...this.#sessions]
    const count = (sessions: Accepted[], of: (each: Accepted) => number) => sessions.reduce((sum, each) => sum + of(each), 0)
    const own = ({ streams }: Accepted) => streams.get(service) ?? 0
    if (count(all, own) >= reverseLimits.streamsPerService || count(all, ({ session }) => session.size) >= reverseLimits.streamsPerPeer)
      return 'limit'
    const atGateway = new Map<string, number>()
    for (const each of all) atGateway.set(each.gateway, (atGateway.get(each.gateway) ?? 0) + own(each))
    const usable = this.#usable()
    const rank = gatewayRanks(usable)
    const lag = ({ session: { link, size } }: Accepted) => (size === 0 ? 0 : Math.floor((link.lagMs - link.rttMs) / reverseLimits.lagMs))
    // Lag alone is not enough: a session with a bulk transfer shows no lag between two bursts.
    const isLinkFull = all.some(({ session }) => session.link.isCongested)
    const filled = ({ session: { link, size } }: Accepted) => (isLinkFull && size > 0 ? Number(link.isBusy) + Number(link.isCongested) : 0)
    const best = usable.toSorted(
      (a, b) =>
        rank(a) - rank(b) ||
        filled(a) - filled(b) ||
        lag(a) - lag(b) ||
        atGateway.get(a.gateway)! - atGateway.get(b.gateway)! ||
        own(b) - own(a) ||
        a.streams.size - b.streams.size,
    )
    for (const { session, streams } of best) {
      const stream = session.open()
      if (stream === undefined) continue
      streams.set(service, (streams.get(service) ?? 0) + 1)
      return stream.once('close', () =>
        streams.get(service) === 1 ? streams.delete(service) : streams.set(service, streams.get(service)! - 1),
      )
    }
    return best.length === 0 ? 'no-session' : 'limit'
  }

  #usable(): Accepted[] {
    return [...this.#sessions].filter(({ session }) => !session.leaving && !session.link.isStalled)
  }

  #nextSession(timeoutMs: number): Promise<void> {
    return new Promise(resolve => {
      const wake = () => {
        clearTimeout(timer)
        this.#waiting.delete(wake)
        resolve()
      }
      const timer = setTimeout(wake, timeoutMs).unref()
      this.#waiting.add(wake)
    })
  }
}

/**
 * Returns a function that ranks a session by its gateway, lowest first: near gateways, then clearly farther ones, then gateways with a
 * session whose ping is overdue.
 */
function gatewayRanks(sessions: readonly Accepted[]): (accepted: Accepted) => number {
  const silent = new Set(sessions.filter(({ session }) => session.link.isSilent).map(({ gateway }) => gateway))
  const rtts = new Map<string, number>()
  for (const { gateway, session } of sessions)
    if (!silent.has(gateway) && session.link.rttMs > 0) rtts.set(gateway, Math.min(rtts.get(gateway) ?? Infinity, session.link.rttMs))
  const nearestMs = Math.min(...rtts.values())
  return ({ gateway, session }) =>
    silent.has(gateway) ? 2 + Number(session.link.isSilent) : Number(isClearlyLonger(rtts.get(gateway) ?? 0, nearestMs))
}
