/**
 * Reads and writes header lists according to RFC 9113 8. A list is a flat array of lower-case names and their values, with one character
 * for each byte. A protocol violation is `malformed` and ends the stream. A field that two programs could read differently is refused or
 * dropped. `headers` holds exactly the regular fields that `outgoing` sends.
 */
import { isPartnerHeader, servedByHeader } from '../../mesh/config/header-names.ts'
import type { EditableHead } from '../../mesh/match/header-edit.ts'
import { methodByte, targetByte } from '../http1/chars.ts'
import { validHost } from '../http1/head.ts'
import { bad } from '../http1/refusals.ts'
import { neverInTrailers } from '../http1/trailers.ts'
import { unreachedHeader } from '../http1/app-unreached.ts'
import type { Http2Limits } from './limits.ts'
import type { Head } from './wire/session.ts'

const dropped = 1
const forbidden = 2
const cookie = 3
const host = 4
const expectation = 5
const te = 6
const length = 7
const servedBy = 8

/** Fields that are not forwarded unchanged. */
const special = new Map<string, number>([
  // These fields belong to HTTP/1.1 connections, and are forbidden in HTTP/2 (RFC 9113 8.2.2).
  ...['connection', 'keep-alive', 'transfer-encoding', 'upgrade', 'proxy-connection'].map(name => [name, forbidden] as const),
  // Hop-by-hop fields (RFC 9110 7.6.1), and `proxy`, which CGI applications read as HTTP_PROXY.
  ...['http2-settings', 'proxy', 'proxy-authenticate', 'proxy-authorization', 'proxy-authentication-info'].map(
    name => [name, dropped] as const,
  ),
  [unreachedHeader, dropped],
  // Only a request loses this field, because a sidecar adds it to the response.
  [servedByHeader, servedBy],
  // Clients may split this field for compression (RFC 9113 8.2.3). It is joined again, so that it is authorized as the app reads it.
  ['cookie', cookie],
  ['host', host],
  ['expect', expectation],
  ['te', te],
  ['content-length', length],
])

/** Framing fields. CGI applications also recognize them when they are written with `_` for `-`. */
const framing = new Set(['content-length', 'transfer-encoding'])

export class RequestFields {
  method = ''
  /** Path and query. */
  target = ''
  /** The target without its query, not decoded. */
  path = ''
  scheme = ''
  authority = ''
  /** A gRPC request. Errors are sent as gRPC status. */
  grpc = false
  /** The request had the header `x-isthmus-app-unreached`, which is not forwarded. */
  unreached = false
  /** The request had the header `x-isthmus-served-by`, which is not forwarded. */
  asksServedBy = false
  /** The fields to forward, without pseudo-header fields: names and values in turn. */
  readonly headers: string[] = []
  /** Content-Length, or -1. */
  length = -1
  /** Names of fields that must never be put into an HPACK table (RFC 7541 7.1.3), also on the next hop. */
  sensitive: ReadonlySet<string> | undefined
  private received: string[] | undefined
  private hasAuthority = false
  /** A regular field was read. */
  private hasRegularFields = false

  /** Reads a request. Returns a negative refusal (see refusalOf) if it is invalid. `end`: there is no body. */
  read(head: Head, end: boolean, limits: Http2Limits): number {
    const { fields } = head
    if (head.tooLarge !== 0) {
      // The method decides whether the error response may have a body.
      this.method = valueOf(fields, ':method') ?? ''
      return head.tooLarge === 1 ? bad.headLong : bad.headCount
    }
    this.received = fields
    this.sensitive = head.sensitive
    let hostField: string | undefined
    let refused = 0
    for (let i = 0; i < fields.length; i += 2) {
      const name = fields[i]!
      const value = fields[i + 1]!
      if (name.charCodeAt(0) === 58) {
        if (!this.pseudo(name, value)) return bad.malformed
        continue
      }
      this.hasRegularFields = true
      const kind = special.get(name)
      if (kind === undefined) {
        if (name.includes('_') && framing.has(name.replaceAll('_', '-'))) refused ||= bad.alias
        else if (!isPartnerHeader(name)) this.headers.push(name, value)
      } else if (kind === forbidden || (kind === te && value.toLowerCase() !== 'trailers')) return bad.malformed
      else if (kind === host) {
        if (hostField !== undefined) refused ||= bad.hosts
        hostField = value
      } else if (kind === expectation && value.toLowerCase() !== '100-continue') refused ||= bad.expect
      else if (name === unreachedHeader) this.unreached = true
      else if (kind === servedBy) this.asksServedBy = true
      else {
        if (kind === length && (this.length >= 0 || (this.length = lengthOf(value)) < 0)) return bad.malformed
        addField(this.headers, name, value, kind)
      }
    }
    if (end && this.length > 0) return bad.malformed
    return this.finishRequest(hostField, limits) || refused
  }

  /** Returns a copy of a valid request as it was received, without any edits. */
  unedited(limits: Http2Limits): RequestFields {
    const copy = new RequestFields()
    copy.read({ fields: this.received!, sensitive: this.sensitive, tooLarge: 0 }, false, limits)
    return copy
  }

  /** Drops all fields with this name (lower case), also if written with `_` for `-`, which some applications treat as the same. */
  remove(name: string): void {
    removeField(this.headers, name)
  }

  append(name: string, value: string): void {
    addField(this.headers, name, value, special.get(name))
  }

  /** Replaces the path and query. */
  retarget(target: string): void {
    this.target = target
    const query = target.indexOf('?')
    this.path = query < 0 ? target : target.slice(0, query)
  }

  /** Value of the first field with this name (lower case). */
  get(name: string): string | undefined {
    return valueOf(this.headers, name)
  }

  /** True if more than one field has this name (lower case). */
  hasSeveral(name: string): boolean {
    let found = 0
    for (let i = 0; i < this.headers.length; i += 2) if (this.headers[i] === name) found++
    return found > 1
  }

  /** The request may be repeated (RFC 9110 9.2.2). */
  get idempotent(): boolean {
    return idempotent.has(this.method)
  }

  /** The complete header list to send. */
  outgoing(): string[] {
    return [':method', this.method, ':scheme', this.scheme, ':authority', this.authority, ':path', this.target, ...this.headers]
  }

  /** Reads a pseudo-header field. They must come first and only once (RFC 9113 8.3). */
  private pseudo(name: string, value: string): boolean {
    if (this.hasRegularFields) return false
    switch (name) {
      case ':method':
        if (this.method !== '' || value === '') return false
        this.method = value
        return true
      case ':scheme':
        if (this.scheme !== '' || value === '') return false
        this.scheme = value
        return true
      case ':authority':
        if (this.hasAuthority) return false
        this.hasAuthority = true
        this.authority = value
        return true
      case ':path':
        if (this.target !== '' || value === '') return false
        this.target = value
        return true
      default:
        return false
    }
  }

  /** Runs the checks that need the whole header list. Returns 0 or a refusal code. */
  private finishRequest(hostField: string | undefined, limits: Http2Limits): number {
    if (this.method === 'CONNECT') return this.target === '' && this.scheme === '' && this.hasAuthority ? bad.connect : bad.malformed
    if (this.method === '' || this.scheme === '' || this.target === '') return bad.malformed
    if (!consistsOf(this.method, methodByte) || this.method.length > limits.methodBytes) return bad.method
    if (this.scheme !== 'http' && this.scheme !== 'https') return bad.requestLine
    if (this.authority === '') {
      if (hostField === undefined) return bad.noHost
      this.authority = hostField
    } else if (hostField !== undefined && hostField.toLowerCase() !== this.authority.toLowerCase()) return bad.hostMismatch
    if (!validHost(this.authority)) return bad.host
    if (this.target.length > limits.targetBytes) return bad.targetLong
    const end = pathEnd(this.target)
    if (end < 0 || (this.target.charCodeAt(0) !== 47 && !(this.target === '*' && this.method === 'OPTIONS'))) return bad.target
    this.path = end === this.target.length ? this.target : this.target.slice(0, end)
    const type = valueOf(this.headers, 'content-type')
    this.grpc = type !== undefined && isGrpc(type)
    return 0
  }
}

const idempotent = new Set(['GET', 'HEAD', 'PUT', 'DELETE', 'OPTIONS', 'TRACE'])

function removeField(headers: string[], name: string): void {
  for (let i = headers.length - 2; i >= 0; i -= 2) {
    const other = headers[i]!
    if (other.length === name.length && (other === name || other.replaceAll('_', '-') === name.replaceAll('_', '-'))) headers.splice(i, 2)
  }
}

/** The head of a response, interim or final. */
export interface ResponseHead {
  status: number
  /** Names and values in turn, without `:status`. */
  fields: string[]
  sensitive: ReadonlySet<string> | undefined
  /** Content-Length, or -1. */
  length: number
  /** The response had the header `x-isthmus-app-unreached` (http1/app-unreached.ts). Trust it only if the server is an isthmus proxy. */
  unreached: boolean
}

/** Reads a response. Undefined if it is malformed. */
export function readResponse({ fields, sensitive }: Head): ResponseHead | undefined {
  const status = fields[1]
  if (fields[0] !== ':status' || status === undefined || !/^[1-9][0-9][0-9]$/.test(status)) return undefined
  const head: ResponseHead = { status: Number(status), fields: [], sensitive, length: -1, unreached: false }
  for (let i = 2; i < fields.length; i += 2) {
    const name = fields[i]!
    const value = fields[i + 1]!
    const kind = special.get(name)
    if (kind === undefined) {
      if (name.charCodeAt(0) === 58) return undefined
      head.fields.push(name, value)
    } else if (kind === forbidden) return undefined
    else if (kind === length) {
      if (head.length >= 0 || (head.length = lengthOf(value)) < 0) return undefined
      // Responses without a body must not have a length (RFC 9110 8.6).
      if (head.status >= 200 && head.status !== 204) head.fields.push(name, value)
    } else if (name === unreachedHeader) head.unreached = true
    else addField(head.fields, name, value, kind)
  }
  return head
}

export interface EditableResponse extends EditableHead {
  readonly status: number
  readonly headers: readonly string[]
  get(name: string): string | undefined
}

/** Returns a view by which the fields of a response are read and changed. */
export function editableResponse({ status, fields }: ResponseHead): EditableResponse {
  return {
    status,
    headers: fields,
    get: name => valueOf(fields, name),
    remove: name => removeField(fields, name),
    append: (name, value) => addField(fields, name, value, special.get(name)),
  }
}

/** The header list of a response as it is forwarded. */
export function outgoingResponse({ status, fields }: ResponseHead): string[] {
  return [':status', String(status), ...fields]
}

/** The trailers to forward, without fields that must not be in trailers (RFC 9110 6.5.1). Undefined if they are malformed. */
export function trailersOf({ fields }: Head): string[] | undefined {
  const flat: string[] = []
  for (let i = 0; i < fields.length; i += 2) {
    const name = fields[i]!
    if (name.charCodeAt(0) === 58) return undefined
    if (neverInTrailers.has(name.includes('_') ? name.replaceAll('_', '-') : name) || isPartnerHeader(name)) continue
    const kind = special.get(name)
    if (kind === forbidden) return undefined
    addField(flat, name, fields[i + 1]!, kind)
  }
  return flat
}

/** Parses a Content-Length. Returns -1 if it is invalid. */
function lengthOf(value: string): number {
  return /^[0-9]{1,15}$/.test(value) ? Number(value) : -1
}

function addField(flat: string[], name: string, value: string, kind: number | undefined): void {
  // TE is hop-by-hop, but `trailers` means the same on every hop (RFC 9110 10.1.4).
  if (kind === dropped || kind === forbidden || (kind === te && (value.toLowerCase() !== 'trailers' || indexOf(flat, name) >= 0))) return
  if (kind === cookie) {
    const at = indexOf(flat, name)
    if (at >= 0) {
      const before = flat[at + 1]!
      // Empty values are joined without a separator: a value that ends in a space is invalid (RFC 9113 8.2.1).
      flat[at + 1] = before === '' || value === '' ? before + value : `${before}; ${value}`
      return
    }
  }
  flat.push(name, value)
}

function indexOf(flat: readonly string[], name: string): number {
  for (let i = 0; i < flat.length; i += 2) if (flat[i] === name) return i
  return -1
}

function valueOf(flat: readonly string[], name: string): string | undefined {
  const at = indexOf(flat, name)
  return at < 0 ? undefined : flat[at + 1]
}

function isGrpc(type: string): boolean {
  if (!type.startsWith('application/grpc')) return false
  const next = type.charCodeAt('application/grpc'.length)
  // The media type must end here, or continue with a suffix such as `+proto` or with `;` and parameters.
  return Number.isNaN(next) || next === 43 || next === 59
}

function consistsOf(text: string, bytes: Uint8Array): boolean {
  if (text === '') return false
  for (let i = 0; i < text.length; i++) if (!bytes[text.charCodeAt(i)]) return false
  return true
}

/** Returns where the path of a target ends, or -1 if it contains a byte that is not allowed (as in http1/head.ts). */
function pathEnd(target: string): number {
  let query = -1
  for (let i = 0; i < target.length; i++) {
    const kind = targetByte[target.charCodeAt(i)]
    if (kind === 1 || (kind === 3 && query >= 0)) continue
    if (kind !== 2) return -1
    if (query < 0) query = i
  }
  if (target === '') return -1
  return query < 0 ? target.length : query
}
