/**
 * Parses request and response heads strictly by RFC 9112 and RFC 9110: anything that two parsers could read differently is refused. A
 * head object is reused for all messages of a connection. `parse` continues where it stopped when it is called again with more bytes, and
 * its result does not depend on how the bytes were split.
 */
import { isIPv6 } from 'node:net'
import { readLatin1 } from '../../lib/node-internals/latin1.ts'
import { CR, hexByte, hostByte, isDigit, LF, methodByte, SP, targetByte, valueEnd } from './chars.ts'
import { Fields } from './fields.ts'
import { bad, tlsHandshakeRecord } from './refusals.ts'

export type Framing = 'none' | 'length' | 'chunked' | 'until-close'

/** Host for HTTP/1.0 requests without one. */
const unnamedHost = 'localhost'

/** Longest accepted reason phrase. */
const reasonBytes = 512

export class RequestHead extends Fields {
  method = ''
  /** The request target as it will be forwarded, in origin-form or `*`. */
  target = ''
  /** The target without its query, not decoded. */
  path = ''
  /** Minor version: HTTP/1.0 or HTTP/1.1. */
  version: 0 | 1 = 1
  host = ''
  framing: Framing = 'none'
  /** The client wants to keep the connection. */
  keepAlive = true
  /** Protocol of a requested upgrade that may be forwarded; empty if there is none. */
  upgrade = ''
  expectContinue = false
  /** The start line can be forwarded as it was received. */
  private isStartLineUnchanged = true
  private targetAt = 0
  private targetSeen = 0
  private targetEnd = 0
  private queryAt = -1

  /** Must be called before each message. */
  begin(): void {
    this.reset()
    this.targetAt = this.targetSeen = this.targetEnd = 0
    this.queryAt = -1
  }

  /** Parses the head at `base`. Returns the position after it, 0 if more bytes are needed, or a negative refusal (refusals.ts). */
  parse(buffer: Buffer, base: number, end: number): number {
    const longest = base + this.limits.headBytes
    const stop = end < longest ? end : longest
    if (this.fieldsAt === 0) {
      const at = this.startLine(buffer, base, stop)
      if (at === 0) return end > longest ? bad.headLong : 0
      if (at < 0) return at
      this.startFields(at - base)
    }
    const at = this.scan(buffer, base, stop)
    if (at === 0) return end > longest ? bad.headLong : 0
    if (at < 0) return at
    this.text = readLatin1(buffer, base, at)
    const code = this.finishHead(buffer, base)
    return code < 0 ? code : at
  }

  /** The head as it is forwarded. */
  forwarded(): string {
    const more = this.upgrade === '' ? '' : `connection: upgrade\r\nupgrade: ${this.upgrade}\r\n`
    if (this.isStartLineUnchanged) return this.textFrom(0, more)
    return `${this.method} ${this.target} HTTP/1.1\r\n${this.textFrom(this.fieldsAt, more)}`
  }

  /** Replaces the path and query. */
  retarget(target: string): void {
    this.target = target
    const query = target.indexOf('?')
    this.path = query < 0 ? target : target.slice(0, query)
    this.isStartLineUnchanged = false
  }

  /** The target as received, and the length of the head in bytes. Also valid after `parse` has refused a CONNECT request. */
  get received(): { target: string; length: number } {
    return { target: this.text.slice(this.targetAt, this.targetEnd), length: this.text.length }
  }

  /** True if the received bytes equal `forwarded()`, so they can be sent unchanged. */
  get verbatim(): boolean {
    return this.isStartLineUnchanged && this.upgrade === '' && this.isUnchanged
  }

  /** The request may be repeated (RFC 9110 9.2.2). */
  get idempotent(): boolean {
    switch (this.method) {
      case 'GET':
      case 'HEAD':
      case 'PUT':
      case 'DELETE':
      case 'OPTIONS':
      case 'TRACE':
        return true
      default:
        return false
    }
  }

  /** method SP target SP HTTP/1.x CRLF */
  private startLine(buffer: Buffer, base: number, stop: number): number {
    if (this.targetAt === 0) {
      let at = base
      while (at < stop && methodByte[buffer[at]!] !== 0) at++
      if (at - base > this.limits.methodBytes) return bad.method
      if (at === stop) return 0
      if (buffer[at] !== SP || at === base) return buffer[base] === tlsHandshakeRecord ? bad.tls : bad.method
      this.targetAt = this.targetSeen = at + 1 - base
    }
    let at = base + this.targetSeen
    const kinds = targetByte
    for (let kind = 0; at < stop; at++) {
      kind = kinds[buffer[at]!]!
      if (kind === 1) continue
      if (kind === 0 || (kind === 3 && this.queryAt < 0)) break
      if (this.queryAt < 0) this.queryAt = at - base
    }
    this.targetSeen = at - base
    if (this.targetSeen - this.targetAt > this.limits.targetBytes) return bad.targetLong
    if (at === stop) return 0
    if (buffer[at] !== SP || this.targetSeen === this.targetAt) return bad.target
    this.targetEnd = this.targetSeen
    return this.versionEnd(buffer, at + 1, stop)
  }

  private versionEnd(buffer: Buffer, at: number, stop: number): number {
    const minor = scanVersion(buffer, at, stop)
    if (minor < 0) return minor === needVersion ? 0 : minor
    this.version = minor as 0 | 1
    if (at + 8 >= stop) return 0
    if (buffer[at + 8] !== CR) return buffer[at + 8] === LF ? bad.bareLf : bad.requestLine
    if (at + 9 >= stop) return 0
    return buffer[at + 9] === LF ? at + 10 : bad.bareCr
  }

  /** Runs the checks that need the whole head. Returns 0 or a refusal code. */
  private finishHead(buffer: Buffer, base: number): number {
    this.method = methodName(buffer, base, this.targetAt - 1, this.text)
    this.isStartLineUnchanged = this.version === 1
    if (this.method === 'CONNECT') return bad.connect
    this.dropPartnerFields()
    const code = this.dropListedFields()
    if (code < 0) return code
    if (this.hostCount === 1) {
      this.host = this.valueAt(this.hostLine)
      if (!validHost(this.host)) return bad.host
    } else if (this.hostCount > 1) return bad.hosts
    else if (this.version === 1) return bad.noHost
    // HTTP/1.0 requests may lack a Host, for example from health checks of load balancers. They are forwarded as HTTP/1.1, which requires
    // one.
    else this.replaceHost(unnamedHost)
    this.target = this.text.slice(this.targetAt, this.targetEnd)
    this.path = this.queryAt < 0 ? this.target : this.text.slice(this.targetAt, this.queryAt)
    if (this.target.charCodeAt(0) !== 47) {
      const code = this.otherForms()
      if (code < 0) return code
    }
    if (this.chunked) {
      if (this.contentLength >= 0) return bad.framing
      if (this.version === 0) return bad.oldChunked
      this.framing = 'chunked'
    } else this.framing = this.contentLength > 0 ? 'length' : 'none'
    this.keepAlive = this.version === 1 ? !this.wantsClose : this.wantsKeepAlive && !this.wantsClose
    // HTTP/1.0 has neither expectations (RFC 9110 10.1.1) nor upgrades (7.8).
    this.expectContinue = this.expectLine >= 0 && this.version === 1
    if (this.expectLine >= 0 && this.version === 0) this.drop(this.expectLine)
    this.upgrade =
      this.upgradeLine >= 0 && this.wantsUpgrade && this.version === 1 ? forwardableUpgrade(this.valueAt(this.upgradeLine)) : ''
    return 0
  }

  private replaceHost(host: string): void {
    this.set('host', (this.host = host))
  }

  /** Converts absolute-form to origin-form. Its authority replaces the Host (RFC 9112 3.2.2). Allows asterisk-form for OPTIONS only. */
  private otherForms(): number {
    if (this.target === '*') return this.method === 'OPTIONS' ? 0 : bad.target
    const scheme = this.target.slice(0, 8).toLowerCase()
    const start = scheme.startsWith('http://') ? 7 : scheme === 'https://' ? 8 : 0
    if (start === 0) return bad.target
    let end = start
    while (end < this.target.length && this.target.charCodeAt(end) !== 47 && this.target.charCodeAt(end) !== 63) end++
    const authority = this.target.slice(start, end)
    if (!validHost(authority)) return bad.host
    if (authority.toLowerCase() !== this.host.toLowerCase()) this.replaceHost(authority)
    const rest = this.target.slice(end)
    if (rest === '') this.target = this.method === 'OPTIONS' ? '*' : '/'
    else this.target = rest.charCodeAt(0) === 47 ? rest : `/${rest}`
    const query = this.target.indexOf('?')
    this.path = query < 0 ? this.target : this.target.slice(0, query)
    this.isStartLineUnchanged = false
    return 0
  }
}

export class ResponseHead extends Fields {
  status = 0
  version: 0 | 1 = 1
  framing: Framing = 'none'
  /** True if this head allows the upstream connection to be reused. */
  keepAlive = true
  /** Protocol of a 101 response. */
  upgrade = ''
  private reasonAt = 0
  /** Lines were rewritten, so the received bytes are not forwarded. */
  private hasRewrittenLines = false

  begin(): void {
    this.reset()
    this.hasRewrittenLines = false
  }

  /**
   * Parses the head at `base`, with the same results as `RequestHead.parse`. Whether there is a body depends on the `method` of the request
   * (RFC 9112 6.3).
   */
  parse(buffer: Buffer, base: number, end: number, method: string): number {
    const at = this.hasRewrittenLines ? bad.bareLf : this.parseStrictly(buffer, base, end, method)
    if (at >= 0) return at
    const isRepairable = at === bad.bareLf || at === bad.contentLengths || at === bad.transferEncodings
    return isRepairable ? this.parseRepaired(buffer, base, end, method) : at
  }

  /**
   * Rewrites lines that end with LF alone, which apps may send (RFC 9112 2.2), drops repeated framing fields, and parses the head again.
   * Requests with such lines are refused, because a parser before this one may have read them differently.
   */
  private parseRepaired(buffer: Buffer, base: number, end: number, method: string): number {
    this.hasRewrittenLines = true
    const text = readLatin1(buffer, base, Math.min(end, base + this.limits.headBytes))
    const blank = /\n\r?\n/.exec(text)
    if (blank === null) return end - base > this.limits.headBytes ? bad.headLong : 0
    const length = blank.index + blank[0].length
    const lines = text.slice(0, length).split(/\r?\n/)
    const kept = withoutRepeatedFraming(lines)
    const anew = Buffer.from(kept.join('\r\n'), 'latin1')
    this.reset()
    const at = this.parseStrictly(anew, 0, anew.length, method)
    if (at <= 0) return at === 0 ? bad.bareLf : at
    // Do not reuse the connection. If the app meant another framing, its remaining bytes would be read as the response to the next request.
    if (kept.length < lines.length) this.keepAlive = false
    return base + length
  }

  private parseStrictly(buffer: Buffer, base: number, end: number, method: string): number {
    const longest = base + this.limits.headBytes
    const stop = end < longest ? end : longest
    if (this.fieldsAt === 0) {
      const at = this.startLine(buffer, base, stop)
      if (at === 0) return end > longest ? bad.headLong : 0
      if (at < 0) return at
      this.startFields(at - base)
    }
    const at = this.scan(buffer, base, stop)
    if (at === 0) return end > longest ? bad.headLong : 0
    if (at < 0) return at
    this.text = readLatin1(buffer, base, at)
    const code = this.finishHead(method)
    return code < 0 ? code : at
  }

  /** The head as it is forwarded. `more` contains further field lines: connection, and transfer-encoding if the framing changes. */
  forwarded(more: string): string {
    if (this.version === 1 && this.reasonAt > 0) return this.textFrom(0, more)
    const reason = this.reasonAt > 0 ? this.text.slice(this.reasonAt, this.fieldsAt - 2) : ''
    return `HTTP/1.1 ${this.status} ${reason}\r\n${this.textFrom(this.fieldsAt, more)}`
  }

  get verbatim(): boolean {
    return !this.hasRewrittenLines && this.version === 1 && this.reasonAt > 0 && this.isUnchanged
  }

  /** Removes the framing fields, because the body will be framed differently. */
  dropFraming(): void {
    if (this.lengthLine >= 0) this.drop(this.lengthLine)
    if (this.chunkedLine >= 0) this.drop(this.chunkedLine)
  }

  /** HTTP/1.x SP 3DIGIT [SP reason] CRLF */
  private startLine(buffer: Buffer, base: number, stop: number): number {
    const minor = scanVersion(buffer, base, stop)
    if (minor === needVersion) return 0
    if (minor < 0) return minor === bad.requestLine ? bad.statusLine : minor
    this.version = minor as 0 | 1
    let at = base + 8
    if (at >= stop) return 0
    if (buffer[at] !== SP) return bad.statusLine
    this.status = 0
    for (at++; at < base + 12; at++) {
      if (at >= stop) return 0
      const digit = buffer[at]! - 48
      if (digit < 0 || digit > 9) return bad.statusLine
      this.status = this.status * 10 + digit
    }
    if (this.status < 100) return bad.statusLine
    if (at >= stop) return 0
    this.reasonAt = 0
    if (buffer[at] === SP) {
      this.reasonAt = ++at - base
      at = valueEnd(buffer, at, stop)
      if (at - base - this.reasonAt > reasonBytes) return bad.statusLine
      if (at >= stop) return 0
    }
    if (buffer[at] !== CR) return buffer[at] === LF ? bad.bareLf : bad.statusLine
    if (at + 1 >= stop) return 0
    return buffer[at + 1] === LF ? at + 2 : bad.bareCr
  }

  private finishHead(method: string): number {
    const code = this.dropListedFields()
    if (code < 0) return code
    if (this.chunked && this.contentLength >= 0) return bad.framing
    if (this.chunked && this.version === 0) return bad.oldChunked
    this.keepAlive = this.version === 1 ? !this.wantsClose : this.wantsKeepAlive && !this.wantsClose
    this.upgrade = this.status === 101 && this.upgradeLine >= 0 && this.wantsUpgrade ? this.valueAt(this.upgradeLine) : ''
    if (this.status < 200 || this.status === 204) {
      // 1xx and 204 responses must not have framing fields (RFC 9110 8.6, RFC 9112 6.1). A client that believed them would wait for a body.
      this.dropFraming()
      this.framing = 'none'
    } else if (this.status === 304 || method === 'HEAD') this.framing = 'none'
    else if (this.chunked) this.framing = 'chunked'
    else if (this.contentLength >= 0) this.framing = this.contentLength === 0 ? 'none' : 'length'
    else {
      this.framing = 'until-close'
      this.keepAlive = false
    }
    return 0
  }
}

/**
 * Drops exact repetitions of the first framing field. An app that copies the fields of another response sends that field twice, because its
 * HTTP server adds one too.
 */
function withoutRepeatedFraming(lines: readonly string[]): string[] {
  const isFraming = (line: string) => /^(?:content-length|transfer-encoding):/i.test(line)
  const first = lines.findIndex(isFraming)
  const framing = lines[first]?.toLowerCase()
  return lines.filter((line, at) => at === first || line.toLowerCase() !== framing)
}

/** Result of `scanVersion` when more bytes are needed. Distinct from all refusal codes. */
const needVersion = -1_000_000

/** Parses `HTTP/1.0` or `HTTP/1.1`. Returns the minor version, `needVersion`, or a refusal. */
function scanVersion(buffer: Buffer, at: number, stop: number): number {
  const known = 'HTTP/1.'
  for (let i = 0; i < 7; i++) {
    if (at + i >= stop) return needVersion
    if (buffer[at + i] === known.charCodeAt(i)) continue
    return i === 5 && isDigit(buffer[at + i]!) ? bad.version : bad.requestLine
  }
  if (at + 7 >= stop) return needVersion
  const minor = buffer[at + 7]! - 48
  if (minor === 0 || minor === 1) return minor
  return isDigit(minor + 48) ? bad.version : bad.requestLine
}

/** Returns the request method. Common methods are returned as constants, which saves creating a string. */
function methodName(buffer: Buffer, base: number, length: number, text: string): string {
  const name = commonMethods[(buffer[base]! + 3 * length) & 31]
  if (name !== undefined && name.length === length && text.startsWith(name)) return name
  return text.slice(0, length)
}

/** A hash table: the index is (first letter + 3 × length) mod 32, which is unique for these methods. */
const commonMethods: (string | undefined)[] = []
for (let i = 0; i < 32; i++) commonMethods.push(undefined)
for (const name of ['GET', 'POST', 'PUT', 'DELETE', 'HEAD', 'OPTIONS', 'PATCH'])
  commonMethods[(name.charCodeAt(0) + 3 * name.length) & 31] = name

/**
 * Checks uri-host [":" port] (RFC 9110 7.2). Userinfo, escapes and sub-delims are refused: no service name here has them, and parsers
 * differ about them.
 */
export function validHost(host: string): boolean {
  let at = 0
  if (host.charCodeAt(0) === 91) {
    at = 1
    // Stops at a zone id, which isIPv6 would accept.
    while (at < host.length && (hexByte[host.charCodeAt(at)] !== 0 || host.charCodeAt(at) === 58 || host.charCodeAt(at) === 46)) at++
    if (host.charCodeAt(at) !== 93 || !isIPv6(host.slice(1, at))) return false
    at++
  } else {
    while (at < host.length && hostByte[host.charCodeAt(at)]! !== 0) at++
    if (at === 0) return false
  }
  if (at === host.length) return true
  if (host.charCodeAt(at) !== 58) return false
  const port = host.length - at - 1
  if (port < 1 || port > 5) return false
  for (at++; at < host.length; at++) if (!isDigit(host.charCodeAt(at))) return false
  return true
}

/**
 * Returns the protocol of an upgrade if it may be forwarded, else an empty string. `h2c`, other HTTP versions and TLS could carry
 * requests that the intentions do not see. Such a request is forwarded as if it had not asked for an upgrade, which RFC 9110 7.8 allows.
 */
function forwardableUpgrade(value: string): string {
  const protocol = value.toLowerCase()
  return protocol === '' || protocol.includes('h2') || protocol.includes('http') || protocol.includes('tls') ? '' : value
}
