/**
 * Encodes spans for collectors: as ExportTraceServiceRequest of OTLP in protobuf, and as JSON of Zipkin's API v2. This runs for every sampled
 * request, so protobuf is put together as text with one character for each byte, without a buffer for each field.
 */

export type Attributes = Readonly<Record<string, string | number | undefined>>

export interface Span {
  /** The ids are hexadecimal. `parentId` is empty for a root span. */
  traceId: string
  spanId: string
  parentId: string
  traceState: string
  name: string
  kind: 'SERVER' | 'CLIENT'
  /** Start of the span, by the wall clock. */
  startMs: number
  durationMs: number
  /**
   * Attributes that many spans share, as one object that is encoded once. Empty values are left out. Numbers must be non-negative integers.
   */
  shared: Attributes
  attributes: Attributes
  /** The error message; empty if the request has not failed. */
  error: string
}

export function otlpRequest(resource: Attributes, spans: readonly Span[]): Buffer {
  const scopeSpans = field(1, text(1, 'isthmus')) + spans.map(span => field(2, otlpSpan(span))).join('')
  return Buffer.from(field(1, field(1, keyValues(1, resource)) + field(2, scopeSpans)), 'latin1')
}

/** Reads `partial_success.rejected_spans` from the first bytes of an ExportTraceServiceResponse. Both are field 1; 0 if they are absent. */
export function otlpRejected(start: Buffer): number {
  if (start[0] !== 0x0a) return 0
  // Skips the length of `partial_success`.
  let at = 1
  while (at < start.length && start[at]! >= 128) at++
  if (start[++at] !== 0x08) return 0
  let count = 0
  for (let unit = 1; ++at < start.length; unit *= 128) {
    count += (start[at]! % 128) * unit
    if (start[at]! < 128) return count
  }
  return 0
}

export function zipkinRequest(resource: Attributes, spans: readonly Span[]): Buffer {
  const list = spans.map(({ traceId, spanId, parentId, name, kind, startMs, durationMs, shared, attributes, error }) => ({
    traceId,
    id: spanId,
    parentId: parentId || undefined,
    name,
    kind,
    timestamp: Math.round(startMs * 1000),
    duration: Math.max(1, Math.round(durationMs * 1000)),
    localEndpoint: { serviceName: resource['service.name'] },
    tags: Object.fromEntries(present({ ...resource, ...shared, ...attributes, error }).map(([key, value]) => [key, String(value)])),
  }))
  return Buffer.from(JSON.stringify(list))
}

const encodedShared = new WeakMap<Attributes, string>()
const statusError = 2

function otlpSpan(span: Span): string {
  let shared = encodedShared.get(span.shared)
  if (shared === undefined) encodedShared.set(span.shared, (shared = keyValues(9, span.shared)))
  return (
    id(1, span.traceId.padStart(32, '0')) +
    id(2, span.spanId) +
    text(3, span.traceState) +
    id(4, span.parentId) +
    text(5, span.name) +
    whole(6, span.kind === 'SERVER' ? 2 : 3) +
    time(7, span.startMs) +
    time(8, span.startMs + span.durationMs) +
    shared +
    keyValues(9, span.attributes) +
    (span.error === '' ? '' : field(15, text(2, span.error) + whole(3, statusError)))
  )
}

function present(attributes: Attributes): [string, string | number][] {
  return Object.entries(attributes).filter((entry): entry is [string, string | number] => entry[1] !== undefined && entry[1] !== '')
}

function keyValues(number: number, attributes: Attributes): string {
  return present(attributes)
    .map(([key, value]) => field(number, field(1, key) + field(2, typeof value === 'string' ? text(1, value) : whole(3, value))))
    .join('')
}

function varint(value: number): string {
  return value < 128 ? String.fromCharCode(value) : String.fromCharCode(128 + (value % 128)) + varint(Math.floor(value / 128))
}

const scratch = Buffer.alloc(16)
const field = (number: number, bytes: string) => (bytes === '' ? '' : varint(number * 8 + 2) + varint(bytes.length) + bytes)
const whole = (number: number, value: number) => varint(number * 8) + varint(value)
const text = (number: number, value: string) => field(number, /[^ -~]/.test(value) ? Buffer.from(value).toString('latin1') : value)
const id = (number: number, hex: string) => field(number, scratch.toString('latin1', 0, scratch.write(hex, 'hex')))

/** Nanoseconds as fixed64. */
function time(number: number, ms: number): string {
  scratch.writeBigUInt64LE(BigInt(Math.round(Math.max(0, ms) * 1000)) * 1000n)
  return varint(number * 8 + 1) + scratch.toString('latin1', 0, 8)
}
