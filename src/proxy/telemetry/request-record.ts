/**
 * The record of one request or TCP connection, the same for every protocol. Handlers only store references in it. They are converted to text
 * only when the recorder needs it, so a request that is not logged, traced or tapped costs only a few assignments.
 */
import { isEventStream } from '../../mesh/match/http-facts.ts'
import type { FailureMark } from '../../mesh/failures/failure-marks.ts'
import type { ClientSocket } from '../sockets/client-socket.ts'
import { hostPort } from '../../lib/net/address.ts'
import type { Decision } from '../../mesh/authorization/authorize.ts'
import type { Plan, UpstreamPlan } from '../../mesh/plan/plan.ts'
import type { Door, Reason, RequestFacts } from '../../mesh/telemetry/request-facts.ts'
import { withoutQueryValues } from '../../mesh/telemetry/secrets.ts'
import type { TracedHead } from '../../mesh/telemetry/trace-context.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { Outcome } from '../http1/request-handler.ts'
import type { Recorder } from './recorder.ts'
import type { OpenSpan } from './tracer.ts'
import type { WaitingRequests } from './waiting-requests.ts'
import { slowMs } from '../../wire/proxies/traffic-report.ts'

/** A request head of HTTP/1.x, which has a version and a host, or of HTTP/2. */
export interface RecordedHead extends TracedHead {
  readonly method: string
  readonly target: string
  readonly version?: 0 | 1
  readonly host?: string
  readonly authority?: string
  hasSeveral(name: string): boolean
}

export type ReadableHead = Pick<TracedHead, 'get'>

/** The cause of a failure, where a handler knows more than the `Outcome` says. */
export interface Cause {
  reason: Reason
  detail: string
  mark?: FailureMark | undefined
}

const uploadBytes = 256 * 1024

const noOutcome: Outcome = {
  status: 0,
  source: 'app',
  reason: 'ok',
  durationMs: 0,
  upgradeMs: 0,
  grpcStatus: -1,
  requestBytes: 0,
  responseBytes: 0,
  retried: false,
}

/** Status 403, or PERMISSION_DENIED of gRPC. */
export function mayBeDenial({ status, grpcStatus }: Outcome): boolean {
  return status === 403 || grpcStatus === 7
}

/** Information from a connection's TLS handshake. */
export interface TlsFacts {
  peerUri?: string
  serverName?: unknown
  /** At a terminating gateway: returns the current plan of the service that the SNI name selected. */
  plan?: (() => Plan) | undefined
}

/** A socket, or one stream of a multiplexed session. */
export interface RecordedSocket
  extends
    Pick<ClientSocket, 'bytesRead' | 'bytesWritten'>,
    Partial<Pick<ClientSocket, 'remoteAddress' | 'remotePort' | 'localAddress' | 'localPort'>> {
  once(event: 'close', listener: () => void): unknown
}

/** An accepted connection. All streams of a multiplexed connection share one instance. */
export class RecordedConnection {
  readonly recorder: Recorder
  readonly door: Door
  /** The name of the upstream; empty for the app. */
  readonly upstream: string
  readonly peerUri: string
  readonly serverName: string
  readonly plan: TlsFacts['plan']
  readonly #socket: RecordedSocket
  #waiting: WaitingRequests | undefined
  #addresses: { remote: string; local: string; kind: string } | undefined

  constructor(recorder: Recorder, door: Door, upstream: string, socket: RecordedSocket, { peerUri = '', serverName, plan }: TlsFacts) {
    this.plan = plan
    this.recorder = recorder
    this.door = door
    this.upstream = upstream
    this.peerUri = peerUri
    this.serverName = typeof serverName === 'string' ? serverName : ''
    this.#socket = socket
    // Read the addresses now, because a closed socket no longer reports them.
    if (recorder.isActive) this.#addresses = this.#readAddresses()
  }

  /** `kind` is a cache key that is equal for connections that differ only in their remote address. */
  get addresses(): { remote: string; local: string; kind: string } {
    return (this.#addresses ??= this.#readAddresses())
  }

  get waiting(): WaitingRequests {
    return (this.#waiting ??= this.recorder.waitingFor(this.upstream))
  }

  /** Returns a record for a TCP connection, or for one of its streams, that ends when the socket closes. The caller fills it in until then. */
  recordAtClose(socket = this.#socket): RequestRecord {
    const record = new RequestRecord(this)
    record.begunMs = performance.now()
    if (this.door === 'outbound') record.trace()
    socket.once('close', () => {
      const source = record.hasFailed ? 'internal' : 'app'
      const bytes = { requestBytes: socket.bytesRead, responseBytes: socket.bytesWritten }
      record.end({ ...noOutcome, ...bytes, source, durationMs: performance.now() - record.begunMs })
    })
    return record
  }

  /** Records a request that could not be parsed. */
  malformed(status: number, reason: string): void {
    new RequestRecord(this).end({ ...noOutcome, status, source: 'downstream', reason })
  }

  /** Records that the connection, or a request without an upstream, was refused before anything was forwarded. */
  refused(reason: Reason, detail: string, request?: { head: RecordedHead; status: number }): void {
    const record = new RequestRecord(this)
    if (request) record.begin(request.head, performance.now())
    record.cause = { reason, detail }
    const outcome: Outcome = { ...noOutcome, status: request?.status ?? 0, source: 'internal' }
    record.isRefusal = !(request && reason === 'no-route' && this.recorder.countLostName(this.upstream, outcome))
    record.end(outcome)
  }

  #readAddresses() {
    const { remoteAddress, remotePort, localAddress, localPort } = this.#socket
    const local = localAddress === undefined ? '' : hostPort(localAddress, localPort!)
    const kind = [this.door, this.upstream, this.peerUri, local, this.serverName].join('\0')
    return { remote: remoteAddress === undefined ? '' : hostPort(remoteAddress, remotePort!), local, kind }
  }
}

const proxyClosed: Cause = { reason: 'proxy-closed', detail: 'the proxy has stopped' }

/** One record is reused for all requests of an HTTP/1.1 connection, so do not keep a reference to it after `end`. */
export class RequestRecord implements RequestFacts {
  readonly connection: RecordedConnection
  head: RecordedHead | undefined
  outcome = noOutcome
  decision: Decision | undefined
  /** The X-Forwarded-Client-Cert header, if a gateway of this cluster sent it. */
  xfcc: string | undefined
  route = ''
  upstream: UpstreamPlan | undefined
  endpoint: Endpoint | undefined
  cause: Cause | undefined
  isRefusal = false
  traceId = ''
  span: OpenSpan | undefined
  /** The start time on the monotonic clock, which `respondedMs` also uses. */
  begunMs = 0
  respondedMs = 0
  private response: ReadableHead | undefined
  private target = ''
  private isWaiting = false

  constructor(connection: RecordedConnection) {
    this.connection = connection
  }

  /** Starts the record of a new request. Call this before the request head is modified. */
  begin(head: RecordedHead, nowMs: number): void {
    this.head = head
    this.target = head.target
    this.begunMs = nowMs
    this.respondedMs = 0
    this.decision = this.response = this.cause = this.span = undefined
    this.traceId = ''
    if (!this.isWaiting) this.connection.waiting.add(nowMs)
    this.isWaiting = true
  }

  /**
   * Opens a span if the request is sampled, and writes its trace headers. Call this after intentions and routes have seen the original
   * headers.
   */
  trace(): void {
    this.connection.recorder.tracer?.begin(this)
  }

  responded(head: ReadableHead): void {
    this.response = head
    this.respondedMs = performance.now()
    this.stopWaiting()
  }

  private stopWaiting(): void {
    if (this.isWaiting) this.connection.waiting.remove(this.respondedMs)
    this.isWaiting = false
  }

  end(outcome: Outcome): void {
    this.outcome = outcome
    this.stopWaiting()
    const { recorder } = this.connection
    // A closing proxy cuts both sides, which the codec would report as the fault of the app or the client.
    if (recorder.isProxyClosing && (outcome.reason !== 'ok' || this.cause !== undefined)) this.cause = proxyClosed
    if (outcome.durationMs > slowMs && this.isTransfer) recorder.countTransfer(this.connection.upstream)
    if (recorder.isActive || this.span !== undefined || outcome.source !== 'app' || mayBeDenial(outcome)) recorder.record(this)
  }

  /**
   * True if a long duration is due to data transfer: the response began promptly, followed a large upload, or is an event stream, whose
   * head may wait for the first event. Upgrades are excluded, because the histogram records only their handshake.
   */
  private get isTransfer(): boolean {
    const { status, requestBytes } = this.outcome
    return (
      this.respondedMs !== 0 && status !== 101 && (isEventStream(this.response) || this.responseMs <= slowMs || requestBytes >= uploadBytes)
    )
  }

  /** True if a TCP connection failed or was denied. */
  get hasFailed(): boolean {
    return this.cause !== undefined || this.decision?.allow === false
  }

  get startMs(): number {
    return this.connection.recorder.wallMs(this.begunMs || performance.now())
  }

  get durationMs(): number {
    return this.outcome.durationMs
  }

  get responseMs(): number {
    return this.respondedMs === 0 ? -1 : this.respondedMs - this.begunMs
  }

  get requestBytes(): number {
    return this.outcome.requestBytes
  }

  get responseBytes(): number {
    return this.outcome.responseBytes
  }

  get remoteAddress(): string {
    return this.connection.addresses.remote
  }

  get authority(): string {
    return this.head?.host ?? this.head?.authority ?? ''
  }

  get path(): string {
    return withoutQueryValues(this.target)
  }

  get forwardedPath(): string {
    return withoutQueryValues(this.head?.target ?? '')
  }

  requestHeader(name: string): string | undefined {
    return this.head?.get(name)
  }

  responseHeader(name: string): string | undefined {
    return this.response?.get(name)
  }

  queryParameter(name: string): string | undefined {
    const at = this.target.indexOf('?')
    const parts = at < 0 ? [] : this.target.slice(at + 1).split('&')
    return parts.find(part => part.startsWith(`${name}=`))?.slice(name.length + 1)
  }
}
