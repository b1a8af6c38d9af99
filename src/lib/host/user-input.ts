/** Reads a file that the user named, or standard input. */
import { closeSync, openSync, readFileSync, readSync } from 'node:fs'
import { readLimited } from '../net/read-limited.ts'
import { messageOf } from '../errors.ts'
import { decodeText } from '../text/text-file.ts'
import { UserError } from '../user-error.ts'

export interface UserStreams {
  stdin: AsyncIterable<Buffer | string>
  stderr: { write(text: string): unknown }
}

const maxInputBytes = 16 * 1024 * 1024
const maxSmallBytes = 1024 * 1024

export async function readStdin(context: UserStreams): Promise<Buffer> {
  const tooLarge = () => new UserError(`standard input is longer than the maximum of ${maxInputBytes} bytes`)
  return readLimited(context.stdin, maxInputBytes, { tooLarge })
}

/** Reads a file. Throws a `UserError` if that fails. */
export function readFile(path: string, read: (path: string) => Buffer = readFileSync): Buffer {
  try {
    return read(path)
  } catch (error) {
    throw new UserError(`Failed to read file: ${messageOf(error)}`, 1, { cause: error })
  }
}

/** Reads a file that has no reason to be large, such as certificates. It may be a pipe or a device, so its size is unknown in advance. */
export function readSmallFile(name: string): Buffer {
  return readFile(name, path => {
    const [file, bytes] = [openSync(path, 'r'), Buffer.alloc(maxSmallBytes + 1)]
    let length = 0
    try {
      for (let count; (count = readSync(file, bytes, length, bytes.length - length, null)) > 0;) length += count
    } finally {
      closeSync(file)
    }
    if (length > maxSmallBytes) throw new UserError(`${path} is longer than the maximum of ${maxSmallBytes / 1024} KiB`)
    return bytes.subarray(0, length)
  })
}

/** Reads a text file, or standard input for `-`. */
export async function readText(name: string, context: UserStreams): Promise<string> {
  return name === '-' ? decodeText(await readStdin(context), 'standard input') : decodeText(readFile(name), name)
}
