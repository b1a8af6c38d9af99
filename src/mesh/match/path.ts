/**
 * Computes the forms of a request path that rules are checked against. Servers disagree about separators, empty segments, parameters and
 * the order of decoding, so a rule admits a path only if it admits every form. A path whose `..` could remove different segments in
 * different servers counts as malformed. Paths have one character for each byte, as both codecs deliver them. envoy/path-forms.ts computes
 * the same forms for an Envoy.
 */
import { pathText } from './text.ts'

export interface JudgedPath {
  raw: string
  /** Unreserved characters are decoded, escapes are in upper case, dot segments are removed and slashes are merged (RFC 3986, 6.2.2). */
  normalised: string
  /** All escapes of ASCII are decoded before the path is normalized, as in nginx and in file servers. */
  decoded: string
  /** All escapes of ASCII are decoded, and nothing else is changed, as in WSGI and in many routers. */
  unescaped: string
  /** Parameters are removed before the path is decoded, as servlet containers read `/;x/admin`. */
  bare: string
  /** Backslashes become slashes and parameters are removed after the path is decoded, as on Windows or behind a proxy that decodes. */
  loose: string
  /** As `new URL` reads it: a backslash is a slash, empty segments stay, and two leading slashes begin a host. */
  url: string
}

export type PathForm = keyof JudgedPath

/** A rule need not check a form that equals the one named here. */
export const precedingForms = {
  normalised: 'raw',
  decoded: 'normalised',
  unescaped: 'decoded',
  bare: 'decoded',
  loose: 'decoded',
  url: 'decoded',
} as const satisfies Record<Exclude<PathForm, 'raw'>, PathForm>

export const derivedForms = Object.keys(precedingForms) as (keyof typeof precedingForms)[]

/** If a path does not match this pattern, all its forms are equal and none has to be computed. */
const unusual = /\/[/.]|[%\\#;\0\x85\xa0]/
/** Python and Node's `url.parse` strip the bytes 0x85 and 0xA0 from the end of a target, as white space. */
const malformed = /[#\0]|%(?![0-9A-Fa-f]{2})|%00|[\0-\x7f][\x85\xa0]+$/
/** Servers disagree about which segments there are if a path has one of these. */
const disputedSeparator = /\/\/|[\\;]|%(?:2f|5c|3b|25)/i

/** Returns the forms of a path (without its query), or undefined if it is malformed. A malformed path is answered with 400. */
export function judgePath(raw: string): JudgedPath | undefined {
  if (raw.charCodeAt(0) !== 0x2f) return raw === '*' ? same(raw) : undefined
  if (!unusual.test(raw)) return same(raw)
  if (malformed.test(raw)) return undefined
  const unescaped = decodeAscii(raw)
  // The second decoding covers an app behind a proxy that forwards the decoded path.
  if (disputedSeparator.test(raw) && /[/\\]\.\.(?:[/\\;]|$)/.test(decodeAscii(unescaped))) return undefined
  const normalised = cleaned(decodeUnreserved(raw))
  // A `.` that only decoding turns into a segment, or that has a parameter, can only be meant to evade rules.
  if (/[/\\]\.(?:[/\\;]|$)/.test(decodeAscii(normalised))) return undefined
  return {
    raw,
    normalised,
    decoded: cleaned(unescaped),
    unescaped,
    bare: cleaned(decodeAscii(withoutParameters(raw))),
    loose: cleaned(withoutParameters(unescaped.replaceAll('\\', '/'))),
    url: removeDotSegments(decodeAscii(raw.replaceAll('\\', '/').replace(/^\/{2,}[^/]*/, ''))),
  }
}

/** Converts the exact path or prefix of a rule to each form, as text, so that escapes and parameters in it match. */
export function formsOf(pattern: string): JudgedPath {
  const raw = byteString(pattern)
  const unescaped = decodeAscii(raw)
  // Slashes at the end are not merged, or a denial of the prefix `//` would deny every path.
  const merged = (path: string) => pathText(path.replace(/\/+(?=[^/])/g, '/'))
  return {
    raw: pathText(raw),
    normalised: merged(decodeUnreserved(raw)),
    decoded: merged(unescaped),
    unescaped: pathText(unescaped),
    bare: merged(decodeAscii(withoutParameters(raw))),
    loose: merged(withoutParameters(unescaped.replaceAll('\\', '/'))),
    url: pathText(decodeAscii(raw.replaceAll('\\', '/'))),
  }
}

/** True if a plain path may match the decoded form of a rule's path, although it does not match that path as written. */
export function differsDecoded({
  pathExact,
  pathPrefix,
}: { pathExact?: string | undefined; pathPrefix?: string | undefined } = {}): boolean {
  const { raw, decoded } = formsOf(pathExact || pathPrefix || '')
  return raw !== decoded
}

export function withAndWithoutSlash(path: string): string[] {
  return [path, path.endsWith('/') ? path.slice(0, -1) : `${path}/`]
}

/** Returns a regex for the paths that match `pattern` once their final slash is removed. Its `$` anchors are dropped for that. */
export function withFinalSlash(pattern: string): string {
  return `(?:${pattern.replace(/(\\Q.*?\\E|\\.|\[\^?\]?(?:\[:.*?:\]|\\.|[^\]\\])*\])|\$/gs, '$1')})/`
}

function withoutParameters(path: string): string {
  return path.replace(/;[^/]*/g, '')
}

function same(path: string): JudgedPath {
  return { raw: path, normalised: path, decoded: path, unescaped: path, bare: path, loose: path, url: path }
}

/** Decodes the escapes of matching characters, and writes all others in upper case (RFC 3986, 6.2.2.1 and 6.2.2.2). */
function decodeOnly(characters: RegExp, text: string): string {
  return text.replace(/%[0-9A-Fa-f]{2}/g, escape => {
    const character = String.fromCharCode(Number.parseInt(escape.slice(1), 16))
    return characters.test(character) ? character : escape.toUpperCase()
  })
}

const decodeUnreserved = (text: string) => decodeOnly(/[\w.~-]/, text)
/** Other escapes stay, because rules compare them both as sent and as text (`pathText`). */
const decodeAscii = (text: string) => decodeOnly(/[\0-\x7f]/, text)

/** Decodes every valid escape once: `%2541` becomes `%41`. */
export function decodeEscapes(text: string): string {
  return text.replace(/%[0-9A-Fa-f]{2}/g, escape => String.fromCharCode(Number.parseInt(escape.slice(1), 16)))
}

/** Converts configured text to one character for each UTF-8 byte, so that `/café` equals what a client sends. */
export function byteString(text: string): string {
  // oxlint-disable-next-line no-control-regex
  if (/^[\0-\x7f]*$/.test(text)) return text
  let out = ''
  for (const byte of new TextEncoder().encode(text)) out += String.fromCharCode(byte)
  return out
}

/** RFC 3986, 5.2.4, for an absolute path. */
export function removeDotSegments(path: string): string {
  const segments = path.split('/').slice(1)
  const kept: string[] = []
  for (const [i, segment] of segments.entries()) {
    if (segment === '..') kept.pop()
    if (segment !== '.' && segment !== '..') kept.push(segment)
    else if (i === segments.length - 1) kept.push('')
  }
  return `/${kept.join('/')}`
}

/** Removes dot segments and merges slashes. Their order does not matter, because no valid path has both `..` and an empty segment. */
function cleaned(path: string): string {
  return removeDotSegments(path).replace(/\/{2,}/g, '/')
}
