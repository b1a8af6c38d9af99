/**
 * The sessions that this gateway keeps open to one address of a peer's gateways. The peer opens streams on them, and this side never does. A session
 * is replaced before a certificate of its handshake expires; the old one ends with its last stream.
 */
import { randomBytes } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import { hostPort } from '../../../lib/net/address.ts'
import type { FailureLog } from '../../telemetry/failure-log.ts'
import type { TimerWheel, Watched } from '../../io/timer-wheel.ts'
import { MuxSession } from '../../mux/session.ts'
import type { MuxStream } from '../../mux/stream.ts'
import type { DialFailure } from '../../upstream/dial.ts'
import { dialGateway, gatewayOf, sessionProtocol, type PeerTls } from './handshake.ts'
import { dialledSession, reverseLimits } from './limits.ts'

export interface DialledOptions {
  peer: string
  at: { address: string; port: number }
  timers: TimerWheel
  failures: FailureLog
  /** Of the present plan. */
  tls: () => PeerTls
  outageToleranceMs: () => number | undefined
  onStream: (stream: MuxStream) => void
  /** Called once, when it is retired and its last session has ended. */
  onEnd: () => void
}

interface Dialled {
  session: MuxSession
  number: number
  openedMs: number
  /** Wall clock. */
  renewAtMs: number
  validUntilMs: number
}

/** Names this process to its peers. */
const gateway = randomBytes(8).toString('hex')
let lastNumber = 0
/** A session that ends sooner was refused: with TLS 1.3, a client learns that only after its handshake. */
const refusedWithinMs = 1000

export class DialledSessions implements Watched {
  readonly #options: DialledOptions
  readonly #sessions = new Set<Dialled>()
  /** Numbers of sessions that the peer may still take for open. */
  #lost: number[] = []
  #wanted = 0
  /** When the sessions are asked to end, once none is wanted. */
  #retireAtMs = Infinity
  #dialling = 0
  #dialledMs = -Infinity
  /** Since when attempts fail. */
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

  /** `gateways`: how many the peer has behind this address. */
  want(gateways: number): void {
    this.#wanted = gateways * reverseLimits.sessionsPerGateway
    this.#retireAtMs = Infinity
    this.#fill()
  }

  /** Dials no more, and asks the peer after `afterMs` to open no more streams. */
  retire(afterMs: number): void {
    this.#wanted = 0
    this.#retireAtMs = Math.min(this.#retireAtMs, performance.now() + afterMs)
    this.check(performance.now())
  }

  /** Closes the sessions whose other end the present roots of the peer do not prove. */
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
      if (Date.now() >= validUntilMs) session.destroy()
      else if (isRetired) session.goAway()
    }
    if (isRetired && this.#sessions.size === 0) return this.close()
    if (this.#wanted === 0) return
    const good = this.#good()
    for (const { session } of good.slice(this.#wanted)) session.goAway()
    if (good.length >= this.#wanted) {
      for (const each of this.#sessions) if (!good.includes(each)) each.session.goAway()
      if (good.some(({ openedMs }) => nowMs - openedMs > refusedWithinMs)) this.#troubleSinceMs = undefined
      return
    }
    // The last attempts have had their time.
    if (nowMs - this.#dialledMs >= this.#redialMs(nowMs)) this.#dial(this.#lost[0] ?? 0)
  }

  /** Oldest first. */
  #good(): Dialled[] {
    return [...this.#sessions].filter(({ session, renewAtMs }) => isUsable(session) && Date.now() < renewAtMs)
  }

  #redialMs(nowMs: number): number {
    const { redialMs, slowRedialMs, eagerMs } = reverseLimits
    const troubleMs = nowMs - (this.#troubleSinceMs ?? nowMs)
    if (this.#isRefused) return Math.min(Math.max(redialMs, troubleMs / 4), slowRedialMs)
    return troubleMs < eagerMs ? redialMs : slowRedialMs
  }

  /** Dials all that are missing at once. */
  #fill(): void {
    const missing = this.#wanted - this.#good().length
    for (let i = this.#dialling; i < missing && !this.#isClosed; i++) this.#dial(this.#lost[i] ?? 0)
  }

  #dial(replaces: number): void {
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
      this.#lost = this.#lost.filter(each => each !== replaces)
      this.#add(dialled.stream, name.number, Math.min(server.validUntilMs, used.identity.validBeforeMs))
    })
  }

  #add(socket: TLSSocket, number: number, validUntilMs: number): void {
    const { timers, onStream, outageToleranceMs } = this.#options
    const session = new MuxSession(socket, {
      role: 'server',
      limits: dialledSession,
      timers,
      onStream,
      outageToleranceMs,
      onGoAway: () => this.#fill(),
      onClose: () => this.#closed(dialled),
    })
    session.link.ping()
    // Each side has renewed its certificate by 90 % of its life.
    const renewAtMs = Date.now() + Math.max(refusedWithinMs, (validUntilMs - Date.now()) * 0.8)
    const dialled: Dialled = { session, number, openedMs: performance.now(), renewAtMs, validUntilMs }
    this.#sessions.add(dialled)
    if (this.#isRefused) return
    // Attempts that still wait were begun while nothing answered.
    for (const replaces of this.#lost.splice(0, Math.max(0, this.#wanted - this.#good().length))) this.#dial(replaces)
  }

  #closed(dialled: Dialled): void {
    const { session, number, openedMs } = dialled
    this.#sessions.delete(dialled)
    if (this.#isClosed || session.leaving) return
    if (performance.now() - openedMs < refusedWithinMs) return this.#trouble(session.fault || 'it closes the session at once', true)
    this.#lost = [...this.#lost, number].slice(-reverseLimits.sessionsPerPeer)
    if (session.fault !== '' && session.fault !== 'silent') return this.#trouble(`it violates the protocol: ${session.fault}`, true)
    // What has broken this session has probably broken the others.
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
  return !session.leaving && session.link.overdueMs < reverseLimits.silentMs
}
