/** Byte classes of HTTP/1.1 as tables with 256 entries, and comparisons of bytes. */

export const CR = 13
export const LF = 10
export const SP = 32
export const TAB = 9
export const COLON = 58

function table(fill: (set: (chars: string, value?: number) => void, bytes: Uint8Array) => void): Uint8Array {
  const bytes = new Uint8Array(256)
  fill((chars, value) => {
    for (const char of chars) bytes[char.charCodeAt(0)] = value ?? char.charCodeAt(0)
  }, bytes)
  return bytes
}

const digits = '0123456789'
const upper = 'ABCDEFGHIJKLMNOPQRSTUVWXYZ'
const lower = 'abcdefghijklmnopqrstuvwxyz'

/** Maps each tchar (RFC 9110 5.6.2) to lower case, and all other bytes to 0. */
export const token = table((set, bytes) => {
  set("!#$%&'*+-.^_`|~" + digits + lower)
  for (const char of upper) bytes[char.charCodeAt(0)] = char.charCodeAt(0) + 32
})

/** Like `token`, but maps `_` to `-`: CGI applications cannot distinguish the two. */
export const folded = table((_, bytes) => {
  bytes.set(token)
  bytes[95] = 45
})

/** tchar without lower-case letters. Methods are case-sensitive (RFC 9110 9.1), but some applications ignore their case. */
export const methodByte = table(set => set("!#$%&'*+-.^_`|~" + digits + upper, 1))

/**
 * Bytes allowed in a request target: visible ASCII except `#`, because fragments are never sent. RFC 3986 also excludes quotes, angle
 * brackets and backslashes, but clients send them. Intentions treat a backslash in a path as a slash (mesh/match/path.ts). The `?` has
 * the value 2. Bytes above ASCII have the value 3: clients send raw UTF-8 in a query, and it is allowed only there.
 */
export const targetByte = table((set, bytes) => {
  for (let byte = 0x21; byte < 0x7f; byte++) bytes[byte] = 1
  set('#', 0)
  set('?', 2)
  bytes.fill(3, 0x80)
})

/** Bytes of host names and IPv4 addresses. IPv6 addresses are checked separately. */
export const hostByte = table(set => set('-._~' + digits + lower + upper, 1))

/** Maps hexadecimal digits to their value plus 1, and all other bytes to 0. */
export const hexByte = table((_, bytes) => {
  for (let digit = 0; digit < 16; digit++) bytes[digit.toString(16).charCodeAt(0)] = digit + 1
  for (let digit = 10; digit < 16; digit++) bytes[digit.toString(16).toUpperCase().charCodeAt(0)] = digit + 1
})

/**
 * Compares the bytes from `start` with `name` (lower case, with hyphens), ignoring case and treating `_` as `-`. The lengths must be
 * equal.
 */
export function nameIs(buffer: Buffer, start: number, name: string): boolean {
  for (let i = 0; i < name.length; i++) if (folded[buffer[start + i]!] !== name.charCodeAt(i)) return false
  return true
}

/** Compares the bytes [from, to) with the token `value` (lower case), ignoring case. */
export function valueIs(buffer: Buffer, from: number, to: number, value: string): boolean {
  if (to - from !== value.length) return false
  for (let i = 0; i < value.length; i++) if (token[buffer[from + i]!] !== value.charCodeAt(i)) return false
  return true
}

/**
 * Returns the first position from `start` with a byte that is not allowed in a field value, or `stop`. Values are most of a head, so four
 * bytes are checked at a time as long as all are printable ASCII. This takes a third of the time of a table lookup for each byte.
 */
export function valueEnd(buffer: Buffer, start: number, stop: number): number {
  const last = stop - 4
  let at = start
  while (at < stop) {
    while (at <= last) {
      const a = buffer[at]!
      const b = buffer[at + 1]!
      const c = buffer[at + 2]!
      const d = buffer[at + 3]!
      if (((a - 32) | (b - 32) | (c - 32) | (d - 32) | (126 - a) | (126 - b) | (126 - c) | (126 - d)) < 0) break
      at += 4
    }
    const slow = at < last ? at + 4 : stop
    for (; at < slow; at++) {
      const byte = buffer[at]!
      if ((byte < 32 && byte !== TAB) || byte === 127) return at
    }
  }
  return stop
}

export function isDigit(byte: number): boolean {
  return byte >= 48 && byte <= 57
}
