/**
 * Adds a checksum to JSON that is stored, so that a flipped bit cannot turn one rule into another. The checksum is a last line of spaces and
 * tabs, one for each bit of a CRC-32. The text stays valid JSON, which other tools can read; text without that line passes.
 */
import { crc32 } from 'node:zlib'

const bits = 32
export const checksumLength = 1 + bits
const [newline, tab, space] = [0x0a, 0x09, 0x20]

/**
 * Appends the checksum line. If the text must be valid in only one place, pass that place, such as its storage key, as `boundTo`, which the
 * checksum then covers.
 */
export function withChecksum(json: string | Uint8Array, boundTo = ''): Buffer {
  const body = typeof json === 'string' ? Buffer.from(json) : json
  return fillChecksum(Buffer.concat([body], body.length + checksumLength), boundTo)
}

/** Like `withChecksum`, without a copy: the line replaces the last `checksumLength` bytes. */
export function fillChecksum(bytes: Buffer, boundTo = ''): Buffer {
  const end = bytes.length - checksumLength
  const checksum = crc32(bytes.subarray(0, end), crc32(boundTo))
  bytes[end] = newline
  for (let bit = 0; bit < bits; bit += 1) bytes[end + 1 + bit] = (checksum >>> bit) & 1 ? tab : space
  return bytes
}

/** Returns the text without its checksum, the argument itself if it has none, and undefined if the checksum does not match. */
export function verified(bytes: Uint8Array, boundTo = ''): Uint8Array | undefined {
  const end = bytes.length - checksumLength
  if (bytes[end] !== newline) return bytes
  let checksum = 0
  for (let bit = 0; bit < bits; bit += 1) {
    const byte = bytes[end + 1 + bit]
    if (byte === tab) checksum |= 1 << bit
    else if (byte !== space) return bytes
  }
  const body = bytes.subarray(0, end)
  return crc32(body, crc32(boundTo)) === checksum >>> 0 ? body : undefined
}

/** Like `verified`, but throws if the checksum does not match. */
export function verifiedText(bytes: Buffer): string {
  const body = verified(bytes)
  if (!body) throw new Error('it does not match its checksum')
  return bytes.toString('utf8', 0, body.length)
}
