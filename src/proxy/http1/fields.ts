/**
 * Parses the field lines of a head or trailer section strictly into a table of offsets, collects the facts about framing and connection,
 * and edits fields. Parsing can continue with more bytes. `headers` and `get` return exactly the fields that are forwarded (`textFrom`).
 * Lines that are not dropped are forwarded byte for byte, and no strings are created unless a caller asks for them.
 */
import { isPartnerHeader, partnerHeader, servedByHeader } from '../../mesh/config/header-names.ts'
import { COLON, CR, folded, isDigit, LF, nameIs, SP, TAB, token, valueEnd, valueIs } from './chars.ts'
import type { Http1Limits } from './limits.ts'
import { bad } from './refusals.ts'
import { unreachedHeader } from './app-unreached.ts'

/** Longest accepted field name. An incomplete name is parsed again when more bytes arrive, so this also bounds that repeated work. */
const nameBytes = 256
/** Maximum number of digits in a Content-Length, which keeps its value below 2^53. */
const lengthDigits = 15

const timeoutIs = 'timeout='

export class Fields {
  /** The whole head as latin1, including the start line. Set when the head is complete. */
  text = ''
  /** Value of Content-Length, or -1 if absent. */
  contentLength = -1
  chunked = false
  /** The message had the header `x-isthmus-app-unreached` (app-unreached.ts). The received header is never forwarded. */
  unreached = false
  /** The message had the header `x-isthmus-served-by`, which is never forwarded. */
  asksServedBy = false
  /** The Authorization header has a scheme that authenticates the connection, not the request (RFC 4559 6). */
  hasConnectionLogin = false
  /** How long the other side keeps an idle connection, from `Keep-Alive: timeout`; -1 if it does not say. */
  keepAliveSeconds = -1
  /** Options of the Connection header: close, keep-alive, upgrade. */
  protected wantsClose = false
  protected wantsKeepAlive = false
  protected wantsUpgrade = false
  protected hostCount = 0
  /** Line numbers of fields; -1 if absent. */
  protected hostLine = -1
  protected upgradeLine = -1
  protected expectLine = -1
  protected lengthLine = -1
  protected chunkedLine = -1
  /** Offset of the first field line in `text`. */
  protected fieldsAt = 0
  protected readonly limits: Http1Limits
  protected count = 0
  /** The Connection header lists other fields. */
  private hasListedFields = false
  /** Four offsets for each line: name, colon, value, end of value. The first one is inverted (~) for a dropped line. */
  private readonly table: number[] = []
  private dropped = 0
  private added = ''
  private addedFlat: string[] = []
  private flat: string[] | undefined
  /** Where parsing continues, as offsets from the start of the head: the current line, and how far its value was checked. */
  private lineAt = 0
  private plainTo = 0

  constructor(limits: Http1Limits) {
    this.limits = limits
  }

  /** Clears the state of the previous message. */
  protected reset(): void {
    this.text = this.added = ''
    this.contentLength = this.keepAliveSeconds = -1
    this.chunked = this.wantsClose = this.wantsKeepAlive = this.wantsUpgrade = this.hasListedFields = this.unreached = false
    this.hasConnectionLogin = this.asksServedBy = false
    this.hostLine = this.upgradeLine = this.expectLine = this.lengthLine = this.chunkedLine = -1
    this.hostCount = this.count = this.dropped = this.lineAt = this.plainTo = this.fieldsAt = 0
    if (this.addedFlat.length > 0) this.addedFlat = []
    this.flat = undefined
  }

  get hasLowerCaseHost(): boolean {
    return this.hostLine >= 0 && this.text[this.table[this.hostLine * 4 + 1]! - 'host'.length] === 'h'
  }

  /** The fields to forward, as a list of lower-case names and values in turn. Built on demand. */
  get headers(): string[] {
    if (this.flat !== undefined) return this.flat
    const flat: string[] = []
    for (let line = 0; line < this.count; line++) {
      const at = line * 4
      if (this.table[at]! < 0) continue
      flat.push(this.text.slice(this.table[at], this.table[at + 1]).toLowerCase(), this.valueAt(line))
    }
    this.flat = flat.concat(this.addedFlat)
    return this.flat
  }

  /** Value of the first field with this name (lower case). */
  get(name: string): string | undefined {
    for (let line = 0; line < this.count; line++) if (this.lineIs(line, name, token)) return this.valueAt(line)
    for (let i = 0; i < this.addedFlat.length; i += 2) if (this.addedFlat[i] === name) return this.addedFlat[i + 1]
    return undefined
  }

  /** True if more than one received field has this name (lower case). */
  hasSeveral(name: string): boolean {
    let found = 0
    for (let line = 0; line < this.count; line++) if (this.lineIs(line, name, token)) found++
    return found > 1
  }

  /** Drops all fields with this name (lower case), also if written with `_` for `-`, which some applications treat as the same. */
  remove(name: string): void {
    for (let line = 0; line < this.count; line++) if (this.lineIs(line, name, folded)) this.drop(line)
    if (this.addedFlat.includes(name)) this.rebuildAdded(name)
  }

  /** Adds a field. Throws if the value contains a line break. */
  append(name: string, value: string): void {
    if (value.includes('\n') || value.includes('\r')) throw new Error(`field ${name} has a line break in its value`)
    this.addedFlat.push(name, value)
    this.added += `${name}: ${value}\r\n`
    this.flat = undefined
  }

  /** Replaces all fields with this name by one. */
  set(name: string, value: string): void {
    this.remove(name)
    this.append(name, value)
  }

  /** No field was dropped or added, so the received bytes can be forwarded. */
  protected get isUnchanged(): boolean {
    return this.dropped === 0 && this.added === ''
  }

  /**
   * Returns the head as it is forwarded, starting at offset `from`: pass 0 to include the start line as received, or `fieldsAt` to leave it
   * out. `more` contains field lines to append.
   */
  protected textFrom(from: number, more: string): string {
    const { text, table } = this
    let out = ''
    let run = from
    if (this.dropped > 0) {
      for (let line = 0; line < this.count; line++) {
        const start = table[line * 4]!
        if (start >= 0) continue
        if (~start > run) out += text.slice(run, ~start)
        run = this.lineEnd(line)
      }
    }
    return out + text.slice(run, text.length - 2) + this.added + more + '\r\n'
  }

  protected valueAt(line: number): string {
    return this.text.slice(this.table[line * 4 + 2], this.table[line * 4 + 3])
  }

  protected drop(line: number): void {
    const start = this.table[line * 4]!
    if (start < 0) return
    this.table[line * 4] = ~start
    this.dropped++
    this.flat = undefined
  }

  /**
   * Parses field lines from where it stopped. `base` is the start of the head in this buffer and `stop` the end of its bytes. Returns the
   * position after the blank line, 0 if more bytes are needed, or a negative refusal code.
   */
  protected scan(buffer: Buffer, base: number, stop: number): number {
    for (;;) {
      const start = base + this.lineAt
      if (start >= stop) return 0
      const first = buffer[start]!
      if (first === CR) {
        if (start + 1 >= stop) return 0
        if (buffer[start + 1] !== LF) return bad.bareCr
        return start + 2
      }
      const next = this.scanLine(buffer, base, start, stop)
      if (next <= 0) return next
      this.lineAt = next - base
      this.plainTo = 0
    }
  }

  /** Sets the start of the first field line, once the start line is complete. */
  protected startFields(offset: number): void {
    this.fieldsAt = offset
    this.lineAt = offset
  }

  /** Parses one line. If its value is incomplete, `plainTo` remembers how far it was checked. */
  private scanLine(buffer: Buffer, base: number, start: number, stop: number): number {
    let at = start
    if (this.plainTo > 0) {
      at = valueEnd(buffer, base + this.plainTo, stop)
      if (at === stop) {
        this.plainTo = at - base
        return 0
      }
      at = start
    }
    const names = token
    while (at < stop && names[buffer[at]!] !== 0) at++
    const colon = at
    if (colon - start > nameBytes) return bad.name
    if (at === stop) return 0
    if (buffer[at] !== COLON || at === start) return nameRefusal(buffer, start, at)
    at++
    while (at < stop && (buffer[at] === SP || buffer[at] === TAB)) at++
    const value = at
    at = valueEnd(buffer, at, stop)
    if (at === stop) {
      this.plainTo = at - base
      return 0
    }
    const last = buffer[at]!
    if (last !== CR) return last === LF ? bad.bareLf : bad.value
    if (at + 1 >= stop) return 0
    if (buffer[at + 1] !== LF) return bad.bareCr
    let end = at
    while (end > value && (buffer[end - 1] === SP || buffer[end - 1] === TAB)) end--
    const line = this.count++
    if (line >= this.limits.headerCount) return bad.headCount
    const slot = line * 4
    this.table[slot] = start - base
    this.table[slot + 1] = colon - base
    this.table[slot + 2] = value - base
    this.table[slot + 3] = end - base
    const code = this.inspectField(buffer, line, start, colon - start, value, end)
    return code < 0 ? code : at + 2
  }

  /** Parses `timeout=5` or `timeout=5, max=100`. Other values are ignored, since this is only a hint. */
  private readKeepAlive(buffer: Buffer, from: number, to: number): void {
    const digits = from + timeoutIs.length
    if (to <= digits || to > digits + 20) return
    for (let i = 0; i < timeoutIs.length; i++) if ((buffer[from + i]! | 0x20) !== timeoutIs.charCodeAt(i)) return
    let seconds = 0
    for (let at = digits; at < to && isDigit(buffer[at]!); at++) seconds = seconds * 10 + buffer[at]! - 48
    this.keepAliveSeconds = seconds
  }

  /** Handles fields that concern framing or the connection. The length of the name is compared first, so that all other fields cost little. */
  private inspectField(buffer: Buffer, line: number, name: number, length: number, from: number, to: number): number {
    switch (length) {
      case 2:
        // TE is hop-by-hop, but `trailers` means the same on every hop (RFC 9110 10.1.4).
        if (nameIs(buffer, name, 'te') && !valueIs(buffer, from, to, 'trailers')) this.drop(line)
        return 0
      case 4:
        if (!nameIs(buffer, name, 'host')) return 0
        if (this.hostCount++ === 0) this.hostLine = line
        return tabBeside(buffer, name + length, from, to) ? bad.tab : 0
      case 6:
        if (nameIs(buffer, name, 'expect')) return this.readExpect(buffer, line, from, to)
        return 0
      case 7:
        if (nameIs(buffer, name, 'upgrade')) {
          this.drop(line)
          if (this.upgradeLine >= 0) return bad.connectionSyntax
          this.upgradeLine = line
        } else if (nameIs(buffer, name, 'trailer')) this.drop(line)
        return 0
      case 10:
        if (nameIs(buffer, name, 'connection')) {
          this.drop(line)
          return this.readConnection(buffer, from, to)
        }
        if (nameIs(buffer, name, 'keep-alive')) {
          this.drop(line)
          this.readKeepAlive(buffer, from, to)
        }
        return 0
      case 13:
        if (nameIs(buffer, name, 'authorization') && isConnectionScheme(buffer, from, to)) this.hasConnectionLogin = true
        return 0
      case 14:
        return nameIs(buffer, name, 'content-length') ? this.readContentLength(buffer, line, name, from, to) : 0
      case 5:
        // CGI applications read this field as HTTP_PROXY (httpoxy). It has no meaning in HTTP.
        if (nameIs(buffer, name, 'proxy')) this.drop(line)
        return 0
      case 16:
        if (nameIs(buffer, name, 'proxy-connection')) this.drop(line)
        return 0
      case 18:
        if (nameIs(buffer, name, 'proxy-authenticate')) this.drop(line)
        return 0
      case 19:
        if (nameIs(buffer, name, 'proxy-authorization')) this.drop(line)
        else if (nameIs(buffer, name, servedByHeader)) {
          this.drop(line)
          this.asksServedBy = true
        }
        return 0
      case unreachedHeader.length:
        if (nameIs(buffer, name, unreachedHeader)) {
          this.drop(line)
          this.unreached = true
        }
        return 0
      case 25:
        if (nameIs(buffer, name, 'proxy-authentication-info')) this.drop(line)
        return 0
      case 17:
        return nameIs(buffer, name, 'transfer-encoding') ? this.readTransferEncoding(buffer, line, name, from, to) : 0
      default:
        return 0
    }
  }

  private readExpect(buffer: Buffer, line: number, from: number, to: number): number {
    if (this.expectLine >= 0 || !valueIs(buffer, from, to, '100-continue')) return bad.expect
    this.expectLine = line
    return 0
  }

  /** Content-Length (RFC 9110 8.6): a single field with digits only and no leading zero, which could be read as octal. */
  private readContentLength(buffer: Buffer, line: number, name: number, from: number, to: number): number {
    if (buffer[name + 7] !== 45) return bad.alias
    if (tabBeside(buffer, name + 14, from, to)) return bad.tab
    if (this.contentLength >= 0) return bad.contentLengths
    if (to === from || to - from > lengthDigits || (to - from > 1 && buffer[from] === 48)) return bad.contentLength
    let length = 0
    for (let at = from; at < to; at++) {
      const digit = buffer[at]! - 48
      if (digit < 0 || digit > 9) return bad.contentLength
      length = length * 10 + digit
    }
    this.contentLength = length
    this.lengthLine = line
    return 0
  }

  /** Transfer-Encoding (RFC 9112 6.1): a single field with the value `chunked`. */
  private readTransferEncoding(buffer: Buffer, line: number, name: number, from: number, to: number): number {
    if (buffer[name + 8] !== 45) return bad.alias
    if (tabBeside(buffer, name + 17, from, to)) return bad.tab
    if (this.chunked) return bad.transferEncodings
    if (!valueIs(buffer, from, to, 'chunked')) return bad.transferEncoding
    this.chunked = true
    this.chunkedLine = line
    return 0
  }

  /** Connection (RFC 9110 7.6.1): a list of tokens. */
  private readConnection(buffer: Buffer, from: number, to: number): number {
    let at = from
    while (at < to) {
      const start = at
      while (at < to && token[buffer[at]!] !== 0) at++
      const end = at
      while (at < to && (buffer[at] === SP || buffer[at] === TAB)) at++
      if (at < to && buffer[at] !== 44) return bad.connectionSyntax
      at++
      while (at < to && (buffer[at] === SP || buffer[at] === TAB)) at++
      if (end === start) continue
      if (valueIs(buffer, start, end, 'keep-alive')) this.wantsKeepAlive = true
      else if (valueIs(buffer, start, end, 'close')) this.wantsClose = true
      else if (valueIs(buffer, start, end, 'upgrade')) this.wantsUpgrade = true
      else this.hasListedFields = true
    }
    return 0
  }

  /**
   * Drops the fields that the Connection header lists. Refuses the message if it lists a field for framing, routing or identity: these
   * are never hop-by-hop.
   */
  protected dropListedFields(): number {
    if (!this.hasListedFields) return 0
    for (let line = 0; line < this.count; line++) {
      if (!this.lineWas(line, 'connection')) continue
      for (const part of this.valueAt(line).split(',')) {
        const name = part.trim().toLowerCase()
        if (name === '' || name === 'te') continue
        if (endToEnd.has(name)) return bad.connection
        for (let other = 0; other < this.count; other++) if (this.lineIs(other, name, token)) this.drop(other)
      }
    }
    return 0
  }

  protected dropPartnerFields(): void {
    for (let line = 0; line < this.count; line++) {
      const start = this.table[line * 4]!
      const colon = this.table[line * 4 + 1]!
      if (start >= 0 && colon - start === partnerHeader.length && isPartnerHeader(this.text.slice(start, colon))) this.drop(line)
    }
  }

  /** True if a line that was not dropped has this name, compared through the table `fold`. */
  private lineIs(line: number, name: string, fold: Uint8Array): boolean {
    const start = this.table[line * 4]!
    if (start < 0 || this.table[line * 4 + 1]! - start !== name.length) return false
    for (let i = 0; i < name.length; i++) if (fold[this.text.charCodeAt(start + i)] !== fold[name.charCodeAt(i)]) return false
    return true
  }

  /** True if a line that was dropped has this name (lower case). */
  private lineWas(line: number, name: string): boolean {
    const start = this.table[line * 4]!
    return start < 0 && this.text.slice(~start, this.table[line * 4 + 1]).toLowerCase() === name
  }

  /** Start of the next line, or of the final blank line. */
  private lineEnd(line: number): number {
    if (line + 1 >= this.count) return this.text.length - 2
    const next = this.table[line * 4 + 4]!
    return next < 0 ? ~next : next
  }

  private rebuildAdded(without: string): void {
    const kept = this.addedFlat.splice(0)
    this.added = ''
    this.flat = undefined
    for (let i = 0; i < kept.length; i += 2) if (kept[i] !== without) this.append(kept[i]!, kept[i + 1]!)
  }
}

const endToEnd = new Set([
  'host',
  'content-length',
  'transfer-encoding',
  'content-type',
  'expect',
  'authorization',
  'cookie',
  // Dropping these would hide the caller. Envoy refuses this as well.
  'x-forwarded-client-cert',
  'x-forwarded-for',
  'x-forwarded-host',
  'x-forwarded-proto',
])

/**
 * True if a tab precedes or follows the value. Such a tab is white space (RFC 9110 5.5), but nginx treats it as part of the value, and
 * node:http refuses it after a Content-Length.
 */
function tabBeside(buffer: Buffer, colon: number, from: number, to: number): boolean {
  for (let at = colon + 1; at < from; at++) if (buffer[at] === TAB) return true
  for (let at = to; buffer[at] !== CR; at++) if (buffer[at] === TAB) return true
  return false
}

/** True if an Authorization value has a scheme that authenticates the connection: NTLM, Negotiate, Nego2 or Kerberos. */
function isConnectionScheme(buffer: Buffer, from: number, to: number): boolean {
  const end = Math.min(from + 4, to)
  return valueIs(buffer, from, end, 'ntlm') || valueIs(buffer, from, end, 'nego') || valueIs(buffer, from, end, 'kerb')
}

function nameRefusal(buffer: Buffer, start: number, at: number): number {
  const byte = buffer[at]!
  if (byte === SP || byte === TAB) return at === start ? bad.fold : bad.colon
  if (byte === LF) return bad.bareLf
  if (byte === CR) return at === start ? bad.bareCr : bad.name
  return bad.name
}
