/**
 * Decodes text files: UTF-8 and UTF-16, with or without a byte-order mark, and with the line endings of any system. Other encodings are
 * refused with their name and the position, because guessing could garble the text.
 */
import { isUtf8 } from 'node:buffer'
import { MeshError } from '../errors.ts'

/** The characters of Windows-1252 from 0x80 to 0x9f. All others are the same in Unicode. */
const from80 = '€?‚ƒ„…†‡ˆ‰Š‹Œ?Ž??‘’“”•–—˜™š›œ?žŸ'

/** `name` begins the error message: the file's path, or `standard input`. */
export function decodeText(bytes: Buffer, name: string): string {
  const text = decoded(bytes, name)
  if (text.includes('\0')) throw new MeshError('invalid', `${name} is not text: ${placeOf(text, text.indexOf('\0'))} has a zero byte`)
  return text.replaceAll('\r\n', '\n')
}

function decoded(bytes: Buffer, name: string): string {
  const utf16 = utf16Of(bytes)
  if (utf16 !== undefined) {
    if (bytes.length % 2 !== 0)
      throw new MeshError('invalid', `${name} is not text: it begins as UTF-16 and ends in the middle of a character`)
    // `TextDecoder` removes the byte-order mark.
    return new TextDecoder(utf16).decode(bytes)
  }
  if (isUtf8(bytes)) return new TextDecoder('utf-8').decode(bytes)
  const at = firstInvalid(bytes)
  const place = placeOf(bytes.subarray(0, at).toString('utf8'), Number.POSITIVE_INFINITY)
  const byte = bytes[at]!
  const shown = byte < 0xa0 ? from80[byte - 0x80]! : String.fromCharCode(byte)
  throw new MeshError(
    'invalid',
    `${name} is not UTF-8: ${place} has the byte 0x${byte.toString(16).padStart(2, '0')}, which is "${shown}" in Windows-1252; save the file as UTF-8`,
  )
}

/** Detects UTF-16 by its byte-order mark, or by a zero byte in the first character, which is ASCII in all files read here. */
function utf16Of(bytes: Buffer): 'utf-16le' | 'utf-16be' | undefined {
  const [first, second] = bytes
  if (first === undefined || second === undefined) return undefined
  if ((first === 0xff && second === 0xfe) || (first !== 0 && first < 0x80 && second === 0)) return 'utf-16le'
  if ((first === 0xfe && second === 0xff) || (first === 0 && second !== 0 && second < 0x80)) return 'utf-16be'
  return undefined
}

/** Offset of the first byte that is not valid UTF-8. */
function firstInvalid(bytes: Buffer): number {
  let [valid, invalid] = [0, bytes.length]
  while (invalid - valid > 1) {
    const middle = (valid + invalid) >> 1
    if (isUtf8(bytes.subarray(0, wholeCharacters(bytes, middle)))) valid = middle
    else invalid = middle
  }
  return wholeCharacters(bytes, valid)
}

/** Moves `end` back, if needed, so that it does not split a character. */
function wholeCharacters(bytes: Buffer, end: number): number {
  let start = end
  while (start > 0 && end - start < 3 && (bytes[start - 1]! & 0xc0) === 0x80) start -= 1
  const lead = start > 0 ? bytes[start - 1]! : 0
  const length = lead >= 0xf0 ? 4 : lead >= 0xe0 ? 3 : lead >= 0xc0 ? 2 : 1
  return length > 1 && end - (start - 1) < length ? start - 1 : end
}

function placeOf(text: string, at: number): string {
  const lines = text.slice(0, at).split('\n')
  return `line ${lines.length}, column ${lines.at(-1)!.length + 1}`
}
