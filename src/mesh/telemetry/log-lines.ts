/**
 * Formats the lines of an access log. Every value is escaped, even in text formats. Building and encoding a new string for each line is
 * expensive, so the last line for each `CallFacts` is cached as bytes, and a request replaces only the values that differ. A request only
 * stores its values; the lines are formatted later in batches, which keeps the formatting code in the CPU's caches.
 */
import { escaped } from '../../lib/text/escaped-text.ts'
import { textOf } from '../match/text.ts'
import type { FormatPart, Placeholder } from './log-format.ts'
import { operatorOf, type Operator, type OperatorContext, type RequestOperator, type Value } from './log-operators.ts'
import type { CallFacts, RequestFacts } from './request-facts.ts'

/** The position in a cached line of a value that differs between requests. */
interface Slot {
  placeholder: Placeholder
  format: RequestOperator['format']
  /** Bytes since the end of the previous slot. */
  gap: number
  /** The value currently in the line, or null before the first request. `length` is its size in bytes. */
  value: Value | null
  length: number
}

const noValue: Operator = { shared: () => undefined }
const encoder = new TextEncoder()
const [quote, backslash] = [34, 92]

export class LogLines {
  readonly #parts: (string | [Placeholder, Operator])[]
  readonly #lines = new WeakMap<CallFacts, Line>()
  readonly #readers: RequestOperator['read'][]
  /** The requests that wait for `take`. `#values` holds one value for each request and reader. */
  readonly #calls: CallFacts[] = []
  readonly #values: Value[] = []

  constructor(parts: readonly FormatPart[], context: OperatorContext) {
    this.#parts = parts.map(part => (typeof part === 'string' ? part : [part, operatorOf(part.name, part.argument, context) ?? noValue]))
    this.#readers = this.#parts.flatMap(part => (typeof part !== 'string' && 'read' in part[1] ? part[1].read : []))
  }

  /** Queues a request for `take`, and returns the number of queued requests. */
  add(call: CallFacts, request: RequestFacts): number {
    const readers = this.#readers
    const first = this.#calls.length * readers.length
    for (let i = 0; i < readers.length; i++) this.#values[first + i] = readers[i]!(request)
    return this.#calls.push(call)
  }

  /** Formats the queued requests. The writer must copy each line, because its bytes are valid only until `write` returns. */
  take(writer: { write(line: Uint8Array): void }): void {
    let first = 0
    for (const call of this.#calls.splice(0)) {
      writer.write((this.#lines.get(call) ?? this.#newLine(call)).fill(this.#values, first))
      first += this.#readers.length
    }
    // Clear the values, because a header value keeps its whole request or response head in memory.
    this.#values.fill(undefined)
  }

  #newLine(call: CallFacts): Line {
    const line = new Line()
    let text = ''
    for (const part of this.#parts) {
      if (typeof part === 'string') text += part
      else if ('shared' in part[1]) text += written(part[1].shared(call), part[0], escaped)
      else {
        line.slots.push({ placeholder: part[0], format: part[1].format, gap: line.append(text), value: null, length: 0 })
        text = ''
      }
    }
    line.append(text)
    this.#lines.set(call, line)
    return line
  }
}

class Line {
  readonly slots: Slot[] = []
  private bytes = new Uint8Array(1024)
  private length = 0
  private view = this.bytes

  /** Returns the number of bytes added. */
  append(text: string): number {
    this.reserve(3 * text.length)
    const added = encoder.encodeInto(text, this.bytes.subarray(this.length)).written
    this.length += added
    return added
  }

  fill(values: readonly Value[], first: number): Uint8Array {
    let next = first
    let at = 0
    for (const slot of this.slots) {
      at += slot.gap
      const read = values[next++]
      const value = slot.format !== undefined && typeof read === 'number' ? slot.format(read) : read
      if (value !== slot.value) this.replace(slot, at, value)
      at += slot.length
    }
    if (this.view.length !== this.length) this.view = this.bytes.subarray(0, this.length)
    return this.view
  }

  private replace(slot: Slot, at: number, value: Value): void {
    const { placeholder } = slot
    slot.value = value
    if (typeof value !== 'string' || value === '') this.copyPlain(slot, at, written(value, placeholder, escaped), 0)
    else if (value.length > placeholder.maxLength || !this.copyPlain(slot, at, value, placeholder.isTyped ? 1 : 0)) {
      const bytes = encoder.encode(written(value, placeholder, escapedBytes))
      this.resize(slot, at, bytes.length)
      this.bytes.set(bytes, at)
    }
  }

  /** Copies plain ASCII text into the slot. Returns false if the text has a character that must be escaped or decoded. */
  private copyPlain(slot: Slot, at: number, text: string, quotes: 0 | 1): boolean {
    const { length } = text
    this.resize(slot, at, length + 2 * quotes)
    const { bytes } = this
    if (quotes === 1) bytes[at] = bytes[at + length + 1] = quote
    for (let i = 0; i < length; i++) {
      const code = text.charCodeAt(i)
      if (code < 32 || code > 126 || code === quote || code === backslash) return false
      bytes[at + quotes + i] = code
    }
    return true
  }

  private resize(slot: Slot, at: number, length: number): void {
    if (length === slot.length) return
    this.reserve(length - slot.length)
    this.bytes.copyWithin(at + length, at + slot.length, this.length)
    this.length += length - slot.length
    slot.length = length
  }

  private reserve(more: number): void {
    if (this.length + more <= this.bytes.length) return
    const larger = new Uint8Array(this.length + more + 256)
    larger.set(this.bytes)
    this.view = this.bytes = larger
  }
}

const escapedBytes = (bytes: string) => escaped(textOf(bytes))

function written(value: Value, { isTyped, maxLength }: Placeholder, escape: (text: string) => string): string {
  if (typeof value === 'number') return `${value}`
  if (value === undefined || value === '') return isTyped ? 'null' : '-'
  const text = escape(value.slice(0, maxLength))
  return isTyped ? `"${text}"` : text
}
