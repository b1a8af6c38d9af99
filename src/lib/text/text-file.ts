/** Decodes text files: UTF-8, or UTF-16 with a byte-order mark. Other encodings are refused, because guessing could garble the text. */
import { MeshError } from '../errors.ts'

const encodingsByMark: Record<string, string> = { fffe: 'utf-16le', feff: 'utf-16be' }

/** `name` begins the error message: the file's path, or `standard input`. Windows line endings become line feeds. */
export function decodeText(bytes: Buffer, name: string): string {
  const refusal = () => new MeshError('invalid', `${name} is not UTF-8 text; save it as UTF-8`)
  let text: string
  try {
    text = new TextDecoder(encodingsByMark[bytes.toString('hex', 0, 2)] ?? 'utf-8', { fatal: true }).decode(bytes)
  } catch {
    throw refusal()
  }
  // UTF-16 without a byte-order mark is valid UTF-8 with zero bytes.
  if (text.includes('\0')) throw refusal()
  return text.replaceAll('\r\n', '\n')
}
