/**
 * The reverse sessions that this gateway keeps open to one gateway address of a peer. Only the peer opens streams on them. Unless the peer
 * accepts renewed certificates (identity/renewal.ts), a session is replaced before either certificate of its handshake expires.
 * While there are no calls, the link is quiet: it has one session with few pings. The peer is told, so that it confirms the path first.
 */
import { randomBytes } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import type { DialFailure } from '../../../lib/dial/connect.ts'
import { hostPort } from '../../../lib/net/address.ts'
import { linkProfiles } from '../../link/timing.ts'
import type { FailureLog } from '../../telemetry/failure-log.ts'
import type { TimerWheel, Watched } from '../../io/timer-wheel.ts'
import { MuxSession } from '../../mux/session.ts'
import type { MuxStream } from '../../mux/stream.ts'
import { nextDemand, redialAfterMs, sessionsWanted, type Demand } from './demand.ts'
import { dialGateway, gatewayOf, renewDialled, sessionProtocol, type PeerTls } from './handshake.ts'
import { reverseLimits, sessionLimits } from './limits.ts'
import { StreamActivity } from './stream-activity.ts'

export interface DialledOptions {
  peer: string
  at: { address: string; port: number }
  timers: TimerWheel
  failures: FailureLog
  /** Returns the certificate, roots and TLS contexts of the current plan. */
  tls: () => PeerTls
  outageToleranceMs: () => number | undefined
  /** Called with the connection of each session, before the session is created. */
  onSocket?: (socket: TLSSocket) => void
  onStream: (stream: MuxStream, onHello: (hello: Buffer) => void) => void
  /** Called once, when this set of sessions is closed, or is retired and its last session has ended. */
  onEnd: () => void
}

interface Dialled {
  session: MuxSession
  number: number
  openedMs: number
  /** Wall-clock time at which the session is replaced. */
  renewAtMs: number
  validUntilMs: number
}

/** Random ID that identifies this process to its peers. */
const gateway = randomBytes(8).toString('hex')
let lastNumber = 0
/** A session that closes within this time counts as refused: with TLS 1.3, a client learns of a refusal only after its handshake. */
const refusedWithinMs = 1000

export class DialledSessions implements Watched {
  readonly #options: DialledOptions
  readonly #sessions = new Set<Dialled>()
  /** Lost sessions that the peer may still believe to be open, those with streams first. Each dial tells the peer of one. */
  #lost: { number: number; hadStreams: boolean }[] = []
  #gateways = 0
  readonly #activity = new StreamActivity()
  readonly #startedMs = performance.now()
  readonly #jitter = 0.8 + Math.random() * 0.4
  #peerWaits = false
  #demand: Demand = 'full'
  /** When the remaining sessions get a GOAWAY; set by `retire`. */
  #retireAtMs = Infinity
  #dialling = 0
  #dialledMs = -Infinity
  /** When the first of the current consecutive dial failures happened. */
  #troubleSinceMs: number | undefined
  #isRefused = false
  #isClosed = false

  constructor(options: DialledOptions) {
    this.#options = options
    options.timers.add(this)
  }

  /** Sessions on which the peer can open streams. */
  get usable(): number {
    return [...this.#sessions].filter(({ session }) => isUsable(session)).length
  }

  /** Sets how many gateways the peer has behind this address, and dials the sessions that are missing for them. */
  want(gateways: number): void {
    this.#gateways = gateways
    this.#retireAtMs = Infinity
    this.#fill()
  }

  /** Stops dialling, and after `afterMs` asks the peer to open no more streams. */
  retire(afterMs: number): void {
    this.#gateways = 0
    this.#retireAtMs = Math.min(this.#retireAtMs, performance.now() + afterMs)
    this.check(performance.now())
  }

  /** Closes the sessions whose remote certificate no longer verifies against the peer's current roots. */
  reauthenticate(): void {
    const { roots } = this.#options.tls()
    for (const { session } of this.#sessions) if (gatewayOf(session.socket as TLSSocket, roots) === undefined) session.destroy()
  }

  close(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#options.timers.delete(this)
    for (const { session } of this.#sessions) session.destroy()
    this.#options.onEnd()
  }

  check(nowMs: number): void {
    const isRetired = nowMs >= this.#retireAtMs
    for (const { session, validUntilMs } of this.#sessions) {
      if (Date.now() >= validUntilMs && !session.proofs.isAgreed) session.destroy()
      else if (isRetired) session.goAway()
    }
    if (isRetired && this.#sessions.size === 0) return this.close()
    if (this.#wanted === 0) return
    this.#followDemand(nowMs)
    const good = this.#good()
    const isFull = this.#demand === 'full'
    if (!isFull) good.sort((a, b) => b.session.size - a.session.size)
    for (const { session } of good.slice(this.#wanted)) if (isFull || session.size === 0) session.goAway()
    if (good.length >= this.#wanted) {
      for (const each of this.#sessions) if (!good.includes(each)) each.session.goAway()
      if (good.some(({ openedMs }) => nowMs - openedMs > refusedWithinMs)) this.#troubleSinceMs = undefined
      return
    }
    const afterMs = redialAfterMs({
      demand: this.#demand,
      sinceCallMs: nowMs - this.#activity.activeAtMs,
      troubleMs: nowMs - (this.#troubleSinceMs ?? nowMs),
      isRefused: this.#isRefused,
      isDialling: this.#dialling > 0,
      jitter: this.#jitter,
    })
    if (nowMs - this.#dialledMs >= afterMs) this.#dial(this.#lost[0]?.number)
  }

  get #wanted(): number {
    return sessionsWanted(this.#demand, this.#gateways)
  }

  #followDemand(nowMs: number): void {
    const before = this.#demand
    this.#demand = nextDemand(before, {
      peerWaits: this.#peerWaits,
      ageMs: nowMs - this.#startedMs,
      hasCalls: !this.#activity.check(nowMs),
      hasSecondStream: this.#activity.hasSecondStream,
      hasBulkData: [...this.#sessions].some(({ session }) => session.link.isBusy),
    })
    if (this.#demand === before) return
    if (this.#demand === 'quiet' || before === 'quiet') {
      for (const { session } of this.#sessions) {
        session.announceQuiet(this.#demand === 'quiet')
        session.link.ping()
      }
    }
    this.#fill()
  }

  /** The usable sessions that are not yet due for renewal, oldest first. */
  #good(): Dialled[] {
    return [...this.#sessions].filter(({ session, renewAtMs }) => isUsable(session) && (session.proofs.isAgreed || Date.now() < renewAtMs))
  }

  /** A lost session with streams needs a dial even if no session is wanted in its place, or its callers would wait until it is dead. */
  get #missing(): number {
    if (this.#wanted === 0) return 0
    return Math.max(this.#wanted - this.#good().length, this.#lost.filter(each => each.hadStreams).length)
  }

  /** Dials all missing sessions at once. */
  #fill(): void {
    for (let i = this.#dialling; i < this.#missing && !this.#isClosed; i++) this.#dial(this.#lost[i]?.number)
  }

  #dial(replaces = 0): void {
    const { at, tls } = this.#options
    const name = { gateway, number: ++lastNumber, replaces }
    const used = tls()
    this.#dialling += 1
    this.#dialledMs = performance.now()
    void dialGateway(at, used, { name, protocol: sessionProtocol, timeoutMs: reverseLimits.connectMs }).then(dialled => {
      this.#dialling -= 1
      if (!dialled.ok) return this.#failed(dialled)
      const server = this.#isClosed || this.#wanted === 0 ? undefined : gatewayOf(dialled.stream, tls().roots)
      if (server === undefined || dialled.stream.alpnProtocol !== sessionProtocol) return void dialled.stream.destroy()
      this.#lost = this.#lost.filter(each => each.number !== replaces)
      const session = this.#add(dialled.stream, name.number, Math.min(server.validUntilMs, used.identity.validBeforeMs))
      renewDialled(session, server, this.#options)
    })
  }

  #add(socket: TLSSocket, number: number, validUntilMs: number): MuxSession {
    const { timers, onStream, outageToleranceMs } = this.#options
    this.#options.onSocket?.(socket)
    const session = new MuxSession(socket, {
      role: 'server',
      limits: sessionLimits,
      profile: linkProfiles.reverseDialler,
      timers,
      onStream: stream => onStream(stream, this.#activity.add(stream, performance.now())),
      use: () => ({ isIdle: this.#demand === 'quiet' }),
      onQuiet: () => (this.#peerWaits = true),
      outageToleranceMs,
      onGoAway: () => this.#fill(),
      onClose: hadStreams => this.#closed(dialled, hadStreams),
    })
    if (this.#demand === 'quiet') session.announceQuiet(true)
    session.link.ping()
    // Replace the session after 80 % of the time until a certificate of its handshake expires. It is replaced this late because each side
    // may renew its certificate only at 90 % of the certificate's lifetime.
    const renewAtMs = Date.now() + Math.max(refusedWithinMs, (validUntilMs - Date.now()) * 0.8)
    const dialled: Dialled = { session, number, openedMs: performance.now(), renewAtMs, validUntilMs }
    this.#sessions.add(dialled)
    if (this.#isRefused) return session
    // Replace the other lost sessions now: dials that are still pending began while the peer was unreachable.
    for (const lost of this.#lost.splice(0, this.#missing)) this.#dial(lost.number)
    return session
  }

  #closed(dialled: Dialled, hadStreams: boolean): void {
    const { session, number, openedMs } = dialled
    this.#sessions.delete(dialled)
    if (this.#isClosed || (session.leaving && !hadStreams)) return
    if (performance.now() - openedMs < refusedWithinMs) return this.#trouble(session.fault || 'it closes the session at once', true)
    this.#lost = [...this.#lost, { number, hadStreams }].slice(-reverseLimits.sessionsPerPeer)
    this.#lost.sort((a, b) => Number(b.hadStreams) - Number(a.hadStreams))
    if (session.fault !== '' && session.fault !== 'silent') return this.#trouble(`it violates the protocol: ${session.fault}`, true)
    if (session.fault === 'silent') this.#options.failures.report('warn', '', `closed a silent reverse session with ${this.#options.peer}`)
    // The failure that broke this session has probably broken the others, so ping them.
    for (const other of this.#sessions) other.session.link.ping()
    this.#isRefused = false
    this.#fill()
  }

  #failed({ reason, cause, dateFault }: DialFailure): void {
    if (this.#isClosed || this.#good().length >= this.#wanted) return
    const isUnanswered = reason === 'timeout' || /^E(?:CONNREFUSED|(?:HOST|NET)UNREACH|ADDRNOTAVAIL)\b/.test(cause ?? '')
    this.#trouble(dateFault?.text ?? (reason === 'identity' ? 'it is not a mesh gateway of the peer' : (cause ?? reason)), !isUnanswered)
  }

  #trouble(problem: string, isRefusal: boolean): void {
    const { peer, at, failures } = this.#options
    const sinceMs = (this.#troubleSinceMs ??= performance.now())
    this.#isRefused = isRefusal
    // A gateway that has just started refuses sessions until it has its certificate.
    if (performance.now() - sinceMs < reverseLimits.connectMs) return
    const text = `no reverse session to the gateway of peer ${peer} at ${hostPort(at.address, at.port)} (${problem}); retrying`
    failures.report('warn', '', `${text}. Its calls fail unless it can dial this gateway`)
  }
}

function isUsable(session: MuxSession): boolean {
  return !session.leaving && !session.link.isStalled
}
