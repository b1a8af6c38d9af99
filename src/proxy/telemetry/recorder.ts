/**
 * Passes a proxy's request records to the outputs that are enabled: the access log, the tracer and taps. Denials always go to the proxy's
 * own log as well. No output can delay or fail a request: each has a bounded queue, and counts what it drops.
 */
import { hostname } from 'node:os'
import { logInternalError } from '../../lib/internal-error.ts'
import { visible } from '../../lib/text/escaped-text.ts'
import type { Logger } from '../../lib/log.ts'
import { textOf } from '../../mesh/match/text.ts'
import type { Plan } from '../../mesh/plan/plan.ts'
import { formatNotes, parseFormat, type FormatPart, type FormatSettings } from '../../mesh/telemetry/log-format.ts'
import { LogLines } from '../../mesh/telemetry/log-lines.ts'
import type { CallFacts, Door } from '../../mesh/telemetry/request-facts.ts'
import { Secrets } from '../../mesh/telemetry/secrets.ts'
import type { InternalClient } from '../../api-client/internal-client.ts'
import { FailureLog } from './failure-log.ts'
import type { Outcome } from '../http1/request-handler.ts'
import { recordRequest, type ProxyMetrics } from './metrics.ts'
import { Calls } from './call-facts.ts'
import { LogWriter, type Losses } from './log-writer.ts'
import { isMalformedInMesh, isOtherProtocol, malformedText, mismatchCause } from './protocol-mismatch.ts'
import { RecordedConnection, type Cause, type RequestRecord, type RecordedSocket, type TlsFacts } from './request-record.ts'
import { TapReports } from './tap-reports.ts'
import { Tracer } from './tracer.ts'
import { WaitingRequests } from './waiting-requests.ts'

export interface RecorderOptions {
  metrics: ProxyMetrics
  logger: Logger
  /** The client through which taps report. Without it, taps are ignored. */
  agent?: InternalClient
}

/** How long a stopping proxy waits for its last log lines and spans to be sent. */
const closeMs = 1000
const linesPerBatch = 64
const ownLeafExpired: Cause = { reason: 'certificate-expired', detail: 'the certificate of this proxy has expired' }

export class Recorder {
  isProxyClosing = false
  /** True while an access log or a tap needs a record of every request. */
  isActive = false
  tracer: Tracer | undefined
  readonly #options: RecorderOptions
  readonly #failures: FailureLog
  readonly #taps: TapReports | undefined
  /** The applied settings as JSON, to detect changes. */
  readonly #applied = new Map<string, string>()
  #calls: Calls | undefined
  #lines: LogLines | undefined
  #writer: LogWriter | undefined
  #logsRefusals = false
  /** The wall clock minus the monotonic clock, and when that was last checked. */
  #offsetMs = performance.timeOrigin
  #checkedMs = -Infinity

  constructor(options: RecorderOptions) {
    this.#options = options
    this.#failures = new FailureLog(options.logger)
    this.#taps = options.agent && new TapReports(options.agent, () => this.#updateActive())
  }

  connection(door: Door, upstream: string, socket: RecordedSocket, tls: TlsFacts = {}): RecordedConnection {
    return new RecordedConnection(this, door, upstream, socket, tls)
  }

  update(plan: Plan): void {
    const { self } = plan
    const { logger } = this.#options
    this.#calls = new Calls(plan)
    this.#updateLog(plan)
    if (this.#changes('tracing', [self.tracing, self.tracingProblem, self.service])) {
      if (self.tracingProblem !== undefined) logger.warn(self.tracingProblem)
      void this.tracer?.close(closeMs)
      this.tracer = self.tracing && new Tracer(self.tracing, self, this.#lossesOf('span'))
    }
    this.#updateActive()
  }

  /** Applies the list of open taps from the latest `sync` line of the snapshot stream. */
  updateTaps(proxyId: string, ask: unknown): void {
    this.#taps?.update(proxyId, ask)
    this.#updateActive()
  }

  record(record: RequestRecord): void {
    if (this.#calls === undefined || (record.isRefusal && !this.isActive)) return
    try {
      const { metrics } = this.#options
      const { connection, outcome } = record
      // If this proxy's certificate has expired, the upstream closes the connection without a reason, so supply the cause here.
      if (outcome.source === 'upstream' && connection.door !== 'inbound' && metrics.gauges.leafExpirySeconds() < 0)
        record.cause = ownLeafExpired
      const call = this.#calls.of(record)
      const target = record.upstream?.resource
      if (outcome.source !== 'app' && !record.isRefusal) {
        if (call.decision === 'deny') this.#logDenial(call, record)
        else if (record.head === undefined && isMalformedInMesh(call, connection.upstream)) this.#noteMalformed(call, record)
        else metrics.countFailure(call.door, connection.upstream, call, target)
      } else if (call.decision === 'deny' && target && (target.peer || target.partition))
        metrics.countRemoteDenial(connection.upstream, target)
      if (this.#writer !== undefined && (this.#logsRefusals || !record.isRefusal)) {
        const waiting = this.#lines!.add(call, record)
        if (waiting === 1) this.#writer.scheduleFlush()
        else if (waiting >= linesPerBatch) this.#writeLines()
      }
      if (record.span !== undefined) this.tracer?.end(record.span, call, record)
      if (this.#taps?.isActive === true) this.#taps.add(call, record)
    } catch (error) {
      logInternalError(this.#options.logger, error, 'recording a request')
    }
  }

  /** Counts a request to a name that no longer leads to a service. Returns false for a name that never did, because an app may invent any number. */
  countLostName(upstream: string, outcome: Outcome): boolean {
    const { metrics } = this.#options
    if (!metrics.hasRequests('outbound', upstream)) return false
    recordRequest(metrics.requests('outbound', upstream), outcome)
    return true
  }

  countTransfer(upstream: string): void {
    const { transfers } = this.#options.metrics
    transfers.set(upstream, (transfers.get(upstream) ?? 0) + 1)
  }

  waitingFor(upstream: string): WaitingRequests {
    const { waiting } = this.#options.metrics
    return waiting.get(upstream) ?? waiting.set(upstream, new WaitingRequests()).get(upstream)!
  }

  noteAppStatus(host: string | undefined, status: number, isTranslated: boolean): void {
    this.#options.metrics.hostRefusals.note(host, status, isTranslated)
  }

  /** Returns the fields that describe a finished record in the proxy's own log. */
  fieldsOf(record: RequestRecord): Record<string, string> {
    if (this.#calls === undefined) return {}
    const { caller, reason, detail, intention, target, endpoint, method } = this.#calls.of(record)
    const fields = {
      caller,
      reason,
      detail,
      intention,
      target,
      endpoint,
      method,
      path: textOf(record.path.slice(0, 256)),
      traceId: record.traceId,
    }
    return Object.fromEntries(Object.entries(fields).flatMap(([name, value]) => (value === '' ? [] : [[name, visible(value)]])))
  }

  /**
   * Converts a monotonic time to wall-clock time. `Date.now()` has only whole milliseconds, so with it a span could start before its parent.
   */
  wallMs(monotonicMs: number): number {
    if (monotonicMs - this.#checkedMs > 1000) {
      const [before, wallMs, after] = [performance.now(), Date.now(), performance.now()]
      this.#checkedMs = after
      // The clock was set, or the machine has slept.
      if (wallMs > after + this.#offsetMs + 1 || wallMs < before + this.#offsetMs - 2) this.#offsetMs = wallMs + 0.5 - after
    }
    return monotonicMs + this.#offsetMs
  }

  /** Flushes the waiting log lines and spans. Call this before a process exit that isthmus does not control. */
  async flush(): Promise<void> {
    await Promise.all([this.#writer?.flush(closeMs), this.tracer?.flush(closeMs)])
  }

  async close(): Promise<void> {
    this.#taps?.close()
    if (this.#writer === undefined && this.tracer === undefined) return
    // A connection is recorded at its close event, so wait for the events of the connections that were just destroyed.
    for (let turn = 0; turn < 2; turn++) await new Promise(setImmediate)
    this.#writeLines()
    const closing = [this.#writer, this.tracer].filter(each => each !== undefined)
    this.#writer = this.tracer = undefined
    await Promise.all(closing.map(each => each.close(closeMs)))
  }

  #updateLog(plan: Plan): void {
    const { logger } = this.#options
    const { accessLogs, partition } = plan.self
    const settings = accessLogs && { ...accessLogs, partition }
    const secrets = new Secrets(plan.kind === 'sidecar' ? plan.allJwtProviders.values() : [])
    if (!this.#changes('format', [settings, secrets.names])) return
    for (const note of settings ? formatNotes(settings) : []) logger.warn(note)
    this.#writeLines()
    this.#lines = settings && new LogLines(usableFormat(settings), { secrets, hostname: hostname() })
    this.#logsRefusals = settings?.disableListenerLogs !== true
    const path = settings && (settings.type === 'file' ? (settings.path ?? '') : settings.type === 'stderr' ? '/dev/stderr' : '/dev/stdout')
    if (!this.#changes('path', [path])) return
    void this.#writer?.close(closeMs)
    this.#writer = path === undefined ? undefined : new LogWriter(path, this.#lossesOf('access-log'), () => this.#writeLines())
  }

  #lossesOf(kind: 'access-log' | 'span'): Losses {
    const { metrics } = this.#options
    return { dropped: metrics.dropped(kind), failures: this.#failures, onDrop: () => metrics.limits.reached(kind, '') }
  }

  #writeLines(): void {
    try {
      if (this.#writer !== undefined) this.#lines?.take(this.#writer)
    } catch (error) {
      logInternalError(this.#options.logger, error, 'formatting the access log')
    }
  }

  #changes(name: string, settings: unknown[]): boolean {
    const [before, now] = [this.#applied.get(name), JSON.stringify(settings)]
    this.#applied.set(name, now)
    return now !== before
  }

  #updateActive(): void {
    this.isActive = this.#writer !== undefined || this.#taps?.isActive === true
  }

  /**
   * Counts and logs a malformed request. Traffic reports ignore malformed requests as the caller's fault, but a protocol mismatch is a
   * configuration error, so it is counted under its own reason.
   */
  #noteMalformed(call: CallFacts, record: RequestRecord): void {
    const { upstream } = record.connection
    const isMismatch = isOtherProtocol(call)
    this.#options.metrics.countFailure(call.door, upstream, isMismatch ? mismatchCause(call) : call)
    this.#failures.report(isMismatch ? 'warn' : 'info', upstream, malformedText(call), record)
  }

  #logDenial({ caller, peerUri, service, intention, reason }: CallFacts, record: RequestRecord): void {
    const text = `denied a call from ${caller || peerUri} to ${service}: ${intention === '' ? reason : `${reason} (${intention})`}`
    this.#failures.report('warn', '', text, record)
  }
}

/** Falls back to the default format if the configured one is invalid. The caller has already logged the reason from `formatNotes`. */
function usableFormat(settings: FormatSettings): FormatPart[] {
  try {
    return parseFormat(settings)
  } catch {
    return parseFormat({})
  }
}
