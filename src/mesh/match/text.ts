/**
 * Converts bytes of a request to text. Codecs deliver one character for each byte, but rules are written as text. Values are decoded as
 * UTF-8, and bytes that are not valid UTF-8 as Latin-1, so that one invalid byte does not hide the rest. ASCII stays unchanged, so rules in
 * ASCII can be compared with the bytes directly.
 */

const beyondAscii = /[^\0-\x7f]/

export function isAscii(text: string): boolean {
  return !beyondAscii.test(text)
}

/** Converts only ASCII letters to lower case, as Envoy does. */
export function lowerAscii(text: string): string {
  return /[A-Z]/.test(text) ? text.replace(/[A-Z]+/g, letters => letters.toLowerCase()) : text
}

/**
 * Returns a regex that matches `text` literally. With `ignoresCase`, ASCII letters match in both cases. `(?i)` is not used, because it
 * would also match the Kelvin sign as a k.
 */
export function literalPattern(text: string, ignoresCase = false): string {
  const quoted = text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')
  return ignoresCase ? quoted.replace(/[A-Za-z]/g, letter => `[${letter.toLowerCase()}${letter.toUpperCase()}]`) : quoted
}

/** Converts bytes to text; returns ASCII unchanged. */
export function textOf(bytes: string): string {
  return isAscii(bytes) ? bytes : decoded(bytes)
}

function decoded(bytes: string): string {
  let text = ''
  for (let at = 0; at < bytes.length; at += lengthAt(bytes, at)) text += characterAt(bytes, at)
  return text
}

function characterAt(bytes: string, at: number): string {
  const length = lengthAt(bytes, at)
  if (length === 1) return bytes[at]!
  let code = bytes.charCodeAt(at) & (0x7f >> length)
  for (let i = 1; i < length; i += 1) code = (code << 6) | (bytes.charCodeAt(at + i) & 0x3f)
  return String.fromCodePoint(code)
}

/** Ranges of the first and second byte of the characters allowed by RFC 3629, by length. Further bytes match `tail`. */
const leads = [
  /^[\xc2-\xdf]/,
  /^(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef]|\xed[\x80-\x9f])/,
  /^(?:\xf0[\x90-\xbf]|[\xf1-\xf3]|\xf4[\x80-\x8f])/,
]
const tail = /^[\x80-\xbf]+$/

/** Number of bytes of the character at this position. */
function lengthAt(bytes: string, at: number): number {
  if (bytes.charCodeAt(at) < 0xc2) return 1
  const length = 2 + leads.findIndex(lead => lead.test(bytes.slice(at, at + 2)))
  return length > 1 && bytes.length >= at + length && tail.test(bytes.slice(at + 1, at + length)) ? length : 1
}

/** Decodes characters beyond ASCII in a path, escaped or not. Escapes of ASCII stay: `%2F` is not a slash. */
export function pathText(path: string): string {
  return /[^\0-$&-\x7f]/.test(path) ? textOf(unescaped(path)) : path
}

/** True if a path pattern is plain ASCII, so that it gives the same result on the path as sent and on its decoded text. */
export function isPlainPath(pattern: string): boolean {
  return !/[^\0-\x7f]|%[89A-Fa-f]/.test(pattern)
}

function unescaped(path: string): string {
  return path.replace(/%[89A-Fa-f][0-9A-Fa-f]/g, escape => String.fromCharCode(Number.parseInt(escape.slice(1), 16)))
}

/** Returns how long the first `characters` characters of the decoded path are in the path as sent, with its escapes. */
export function sentLength(path: string, characters: number): number {
  const bytes = unescaped(path)
  if (isAscii(bytes)) return Math.min(characters, path.length)
  let [at, sent] = [0, 0]
  for (let left = characters; left > 0 && at < bytes.length;) {
    left -= characterAt(bytes, at).length
    for (const end = at + lengthAt(bytes, at); at < end; at += 1) sent += path[sent] === bytes[at] ? 1 : 3
  }
  return sent
}
