/**
 * Computes the forms of a request path that rules are checked against. If two programs could read a path as different resources, a request
 * could pass a rule and reach something else. So rules check the raw text, its normalized form (RFC 3986, 6.2.2, with single slashes), its
 * fully decoded form, and the decoded form without path parameters. Paths that only an attacker would send count as malformed. Paths have
 * one character for each byte, as both codecs deliver them.
 */

export interface JudgedPath {
  raw: string
  /** The path with unreserved characters decoded, escapes in upper case, dot segments removed and slashes merged. */
  normalised: string
  /** The path with all escapes decoded and backslashes as slashes, then normalized. Only deny rules use it. */
  decoded: string
  /** Like `decoded`, but without path parameters, as servlet containers read `/;x/admin`. Only deny rules use it. */
  bare: string
}

/** If a path does not match this pattern, all its forms are equal and none has to be computed. */
const unusual = /%|\\|\/\/|\/\.|[#;\0]/
const malformedEscape = /%(?![0-9A-Fa-f]{2})|%00/
const unreserved = /[A-Za-z0-9._~-]/

/** Returns the forms of a path (without its query), or undefined if it is malformed. A malformed path is answered with 400. */
export function judgePath(raw: string): JudgedPath | undefined {
  if (raw.charCodeAt(0) !== 0x2f) return raw === '*' ? same(raw) : undefined
  if (!unusual.test(raw)) return same(raw)
  if (/[#\0]/.test(raw) || malformedEscape.test(raw)) return undefined
  const normalised = singleSlashes(removeDotSegments(decodeUnreserved(raw)))
  const bytes = decodeEscapes(normalised).replaceAll('\\', '/')
  // An encoded slash next to a dot segment, or a parameter on one (`/..;/`, which servlet containers resolve), can only be meant to evade
  // rules.
  if (hasDotSegment(bytes)) return undefined
  const decoded = singleSlashes(bytes)
  const bare = raw.includes(';') ? judgePath(withoutParameters(raw))?.decoded : decoded
  return bare === undefined ? undefined : { raw, normalised, decoded, bare }
}

export function withoutParameters(path: string): string {
  return path.replace(/;[^/]*/g, '')
}

function same(path: string): JudgedPath {
  return { raw: path, normalised: path, decoded: path, bare: path }
}

/** Decodes escapes of unreserved characters and writes all others in upper case (RFC 3986, 6.2.2.1 and 6.2.2.2). */
export function decodeUnreserved(text: string): string {
  return text.replace(/%[0-9A-Fa-f]{2}/g, escape => {
    const character = String.fromCharCode(Number.parseInt(escape.slice(1), 16))
    return unreserved.test(character) ? character : escape.toUpperCase()
  })
}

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

/** RFC 3986, 5.2.4, for an absolute path. Empty segments are dropped first: `/a//../b` becomes `/b`, as in file systems. */
function removeDotSegments(path: string): string {
  const out: string[] = []
  const segments = path.split('/')
  const last = segments.at(-1)
  for (const segment of segments) {
    if (segment === '..') out.pop()
    else if (segment !== '' && segment !== '.') out.push(segment)
  }
  const directory = last === '' || last === '.' || last === '..'
  return `/${out.join('/')}${directory && out.length > 0 ? '/' : ''}`
}

function singleSlashes(path: string): string {
  return path.replace(/\/{2,}/g, '/')
}

function hasDotSegment(path: string): boolean {
  return /(?:^|\/)\.{1,2}(?:[/;]|$)/.test(path)
}
