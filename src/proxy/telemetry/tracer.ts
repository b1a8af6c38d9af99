/**
 * Decides which requests get a span, and describes them by OpenTelemetry's semantic conventions. A request without a span keeps its headers
 * unchanged, so no later span refers to a parent that was never exported, and the app's own sampler can still decide.
 */
import { randomBytes } from 'node:crypto'
import { hostname } from 'node:os'
import { visible } from '../../lib/text/escaped-text.ts'
import { isServerError } from '../../mesh/balance/call-result.ts'
import { textOf } from '../../mesh/match/text.ts'
import { addressParts, type CallFacts } from '../../mesh/telemetry/request-facts.ts'
import { parseTraceparent, readB3, writeContext, type TraceContext } from '../../mesh/telemetry/trace-context.ts'
import type { Tracing } from '../../mesh/config/tracing-settings.ts'
import type { Self } from '../../mesh/snapshot/snapshot.ts'
import type { Span } from '../../wire/proxies/spans.ts'
import { TokenBucket } from '../../lib/time/token-bucket.ts'
import type { Losses } from './log-writer.ts'
import type { RequestRecord } from './request-record.ts'
import { SpanExporter } from './span-exporter.ts'

/** A caller can mark every request as sampled, so the rate of spans is limited. */
export const tracerLimits = { spansPerSecond: 1000, textLength: 512 } as const

export interface OpenSpan extends TraceContext {
  parentId: string
}

type Description = Pick<Span, 'name' | 'kind' | 'shared' | 'error'>

const knownMethods = new Set(['GET', 'HEAD', 'POST', 'PUT', 'DELETE', 'OPTIONS', 'TRACE', 'PATCH'])

export class Tracer {
  readonly #sampledFraction: number
  readonly #withB3: boolean
  readonly #losses: Losses
  readonly #exporter: SpanExporter
  readonly #rate = new TokenBucket(tracerLimits.spansPerSecond, tracerLimits.spansPerSecond)
  readonly #descriptions = new WeakMap<CallFacts, Description>()
  /** A buffer of random hexadecimal digits for new ids. */
  #digits = ''

  constructor(tracing: Tracing, self: Self, losses: Losses) {
    this.#sampledFraction = tracing.percent / 100
    this.#withB3 = tracing.protocol === 'zipkin'
    this.#losses = losses
    const resource = {
      'service.name': tracing.serviceName ?? self.service,
      'service.instance.id': self.proxyId,
      'host.name': hostname(),
      'isthmus.datacenter': self.datacenter,
      ...(self.partition && { 'isthmus.partition': self.partition }),
    }
    this.#exporter = new SpanExporter(tracing, resource, losses)
  }

  begin(record: RequestRecord): void {
    const { head } = record
    const header = head?.get('traceparent')
    const first = header === undefined ? undefined : parseTraceparent(header)
    // Multiple traceparent headers are invalid. Search for duplicates only if the request is sampled, to keep the others cheap.
    const given = first?.isSampled === true && head!.hasSeveral('traceparent') ? undefined : first
    const parent = this.#withB3 && head !== undefined ? eitherOf(given, readB3(head)) : given
    if (parent !== undefined) record.traceId = parent.traceId
    if (!(parent?.isSampled ?? this.#starts(record))) return
    if (!this.#rate.take(record.begunMs)) return void (this.#losses.dropped.count += 1)
    record.traceId ||= this.#newId(32)
    record.span = {
      traceId: record.traceId,
      spanId: this.#newId(16),
      parentId: parent?.spanId ?? '',
      isSampled: true,
      isRandom: given?.isRandom === true,
    }
    if (head === undefined) return
    if (given === undefined) head.remove('tracestate')
    writeContext(head, record.span, this.#withB3)
  }

  end({ traceId, spanId, parentId }: OpenSpan, call: CallFacts, record: RequestRecord): void {
    let description = this.#descriptions.get(call)
    if (description === undefined) this.#descriptions.set(call, (description = describe(call)))
    const { kind, shared, error } = description
    const path = bounded(record.path)
    const rpc = call.grpcStatus < 0 ? null : /^\/([^/?]+)\/([^/?]+)$/.exec(path)
    const [pathOnly, query] = path.split('?', 2)
    const state = record.requestHeader('tracestate') ?? ''
    const attributes =
      path === ''
        ? {}
        : {
            'url.full': kind === 'CLIENT' ? `http://${bounded(record.authority)}${path}` : undefined,
            'url.path': pathOnly,
            'url.query': query,
            'rpc.service': rpc?.[1],
            'rpc.method': rpc?.[2],
            'user_agent.original': bounded(record.requestHeader('user-agent')),
            'http.request.body.size': record.requestBytes,
            'http.response.body.size': record.responseBytes,
            'isthmus.request_id': bounded(record.requestHeader('x-request-id')),
          }
    const name = rpc === null ? description.name : path.slice(1)
    const traceState = bounded(state) === state ? state : ''
    this.#exporter.add({
      traceId,
      spanId,
      parentId,
      traceState,
      name,
      kind,
      shared,
      attributes,
      error,
      startMs: record.startMs,
      durationMs: record.durationMs,
    })
  }

  flush(limitMs: number): Promise<void> {
    return this.#exporter.flush(limitMs)
  }

  close(limitMs: number): Promise<void> {
    return this.#exporter.close(limitMs)
  }

  /**
   * Decides whether to start a new trace. Only the caller's sidecar samples at random; if later hops did, most traces would lack their
   * beginning.
   */
  #starts({ connection, head }: RequestRecord): boolean {
    if (this.#sampledFraction === 1) return true
    return connection.door === 'outbound' && (Math.random() < this.#sampledFraction || head?.get('x-client-trace-id') !== undefined)
  }

  #newId(digits: number): string {
    if (this.#digits.length < digits) this.#digits = randomBytes(2048).toString('hex')
    const id = this.#digits.slice(0, digits)
    this.#digits = this.#digits.slice(digits)
    return id
  }
}

/** Prefers the W3C context. If both name the same trace, B3's form of the trace id is kept, because it may have only 16 digits. */
function eitherOf(w3c: TraceContext | undefined, b3: TraceContext | undefined): TraceContext | undefined {
  return w3c !== undefined && w3c.traceId === b3?.traceId.padStart(32, '0') ? { ...w3c, traceId: b3.traceId } : (w3c ?? b3)
}

function bounded(bytes = ''): string {
  const cut = bytes.slice(0, tracerLimits.textLength)
  return /[^ -~]/.test(cut) ? visible(textOf(cut)).slice(0, tracerLimits.textLength) : cut
}

function describe(call: CallFacts): Description {
  const { protocol, method, status, grpcStatus, reason } = call
  const isClient = call.door === 'outbound'
  const isKnown = knownMethods.has(method)
  const grpcFailed = isClient ? grpcStatus > 0 : isServerError(grpcStatus)
  const failedStatus = status >= (isClient ? 400 : 500) ? String(status) : grpcFailed ? String(grpcStatus) : ''
  const error = reason === '' || reason === 'audited' ? failedStatus : reason
  const [host, port] = addressParts(call.endpoint)
  const shared = {
    ...(protocol === ''
      ? { 'network.transport': 'tcp' }
      : {
          'http.request.method': isKnown ? method : '_OTHER',
          'http.request.method_original': isKnown ? undefined : method,
          'http.response.status_code': status || undefined,
          'network.protocol.version': protocol.slice('HTTP/'.length),
          'url.scheme': 'http',
        }),
    ...(grpcStatus >= 0 && { 'rpc.system': 'grpc', 'rpc.grpc.status_code': Math.min(grpcStatus, 2 ** 31) }),
    ...(isClient && { 'network.peer.address': host, 'network.peer.port': Number(port) || undefined }),
    'server.address': call.destination,
    'error.type': error,
    ...Object.fromEntries(
      (['door', 'caller', 'target', 'route', 'decision', 'intention', 'reason', 'detail'] as const).map(name => [
        `isthmus.${name}`,
        visible(call[name]),
      ]),
    ),
  }
  const verb = protocol === '' ? 'TCP' : isKnown ? method : 'HTTP'
  return { name: visible(`${verb} ${call.destination}`), kind: isClient ? 'CLIENT' : 'SERVER', shared, error }
}
