/** Parses the trailers of a chunked body (RFC 9112 7.1.2) as strictly as a head, and drops fields that must not be in trailers. */
import { readLatin1 } from '../../lib/node-internals/latin1.ts'
import { Fields } from './fields.ts'
import { GrowingBuffer } from './growing-buffer.ts'
import { bad } from './refusals.ts'

/** Fields that must not be in trailers: those for framing, routing, authentication, request modifiers and content (RFC 9110 6.5.1). */
const forbidden: readonly string[] = [
  'age authorization cache-control connection content-encoding content-length content-range content-type cookie date expect expires host if-match',
  'if-modified-since if-none-match if-range if-unmodified-since keep-alive location max-forwards pragma range retry-after set-cookie te trailer',
  'transfer-encoding upgrade vary warning www-authenticate x-forwarded-client-cert x-forwarded-for x-forwarded-host x-forwarded-proto',
].flatMap(line => line.split(' '))

/** The forbidden fields as a set, for the HTTP/2 code. */
export const neverInTrailers: ReadonlySet<string> = new Set(forbidden)

export class Trailers extends Fields {
  private readonly pending = new GrowingBuffer()

  begin(): void {
    this.reset()
    this.pending.clear()
  }

  /** Parses bytes. Returns the position after the final blank line, `end` if more are needed (see `complete`), or a refusal. */
  take(buffer: Buffer, at: number, end: number): number {
    const before = this.pending.length
    const room = this.limits.trailerBytes - before
    this.pending.append(buffer, at, Math.min(end, at + room))
    const bytes = this.pending.bytes()
    const after = this.scan(bytes, 0, bytes.length)
    if (after === 0) return end - at > room ? bad.trailers : end
    if (after < 0) return after
    this.text = readLatin1(bytes, 0, after)
    for (const name of forbidden) this.remove(name)
    this.dropPartnerFields()
    const code = this.dropListedFields()
    return code < 0 ? code : at + after - before
  }

  get complete(): boolean {
    return this.text !== ''
  }

  /** Returns the trailer lines that were not dropped, and the final blank line. */
  forwarded(): string {
    return this.textFrom(0, '')
  }
}
