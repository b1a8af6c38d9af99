/** Reads and writes the headers that carry a trace: `traceparent` of W3C Trace Context, and Zipkin's B3. */
import type { EditableHead } from '../match/header-edit.ts'

export interface TracedHead extends EditableHead {
  get(name: string): string | undefined
}

/** The ids are hexadecimal. They are empty if B3 carries only a sampling decision. */
export interface TraceContext {
  traceId: string
  spanId: string
  /** Undefined if the caller leaves the decision to this proxy. */
  isSampled: boolean | undefined
  /** The flag `random-trace-id`, which is passed on. */
  isRandom?: boolean
}

const traceparent = /^(?!ff)([0-9a-f]{2})-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})($|-)/
const b3 = /^(?!0+-)((?:[0-9a-f]{16}){1,2})-(?!0{16})([0-9a-f]{16})(?:-([01d])(?:-[0-9a-f]{16})?)?$/

/** Returns undefined for an invalid value. Versions after 00 may have additional fields. */
export function parseTraceparent(value: string): TraceContext | undefined {
  const found = traceparent.exec(value)
  if (found === null || (found[1] === '00' && found[5] !== '')) return undefined
  const flags = Number.parseInt(found[4]!, 16)
  return { traceId: found[2]!, spanId: found[3]!, isSampled: (flags & 1) !== 0, isRandom: (flags & 2) !== 0 }
}

/** Reads the single header `b3`, or else the headers `x-b3-...`. */
export function readB3(head: Pick<TracedHead, 'get'>): TraceContext | undefined {
  const value = head.get('b3') ?? joinedB3(head)
  if (/^[01d]$/.test(value)) return { traceId: '', spanId: '', isSampled: value !== '0' }
  const found = b3.exec(value)
  if (found === null) return undefined
  return { traceId: found[1]!, spanId: found[2]!, isSampled: found[3] === undefined ? undefined : found[3] !== '0' }
}

function joinedB3(head: Pick<TracedHead, 'get'>): string {
  const sampled = head.get('x-b3-flags') === '1' ? 'd' : head.get('x-b3-sampled')?.replace('true', '1').replace('false', '0')
  return [head.get('x-b3-traceid'), head.get('x-b3-spanid'), sampled].filter(part => part !== undefined).join('-')
}

/** Writes trace headers that make this sampled span the parent of the next hop's spans. */
export function writeContext(head: TracedHead, { traceId, spanId, isRandom }: TraceContext, withB3: boolean): void {
  const set = (name: string, value: string) => {
    head.remove(name)
    head.append(name, value)
  }
  set('traceparent', `00-${traceId.padStart(32, '0')}-${spanId}-${isRandom ? '03' : '01'}`)
  if (!withB3) return
  if (head.get('b3') !== undefined) set('b3', `${traceId}-${spanId}-1`)
  head.remove('x-b3-parentspanid')
  set('x-b3-traceid', traceId)
  set('x-b3-spanid', spanId)
  set('x-b3-sampled', '1')
}
