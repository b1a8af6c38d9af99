/** Reads a file that the user named, or standard input. */
import { readFileSync } from 'node:fs'
import { readLimited } from '../net/read-limited.ts'
import { messageOf } from '../errors.ts'
import { decodeText } from '../text/text-file.ts'
import { UserError } from '../user-error.ts'

export interface UserStreams {
  stdin: AsyncIterable<Buffer | string>
  stderr: { write(text: string): unknown }
}

const maxInputBytes = 16 * 1024 * 1024

export async function readStdin(context: UserStreams): Promise<Buffer> {
  const tooLarge = () => new UserError(`standard input is longer than the maximum of ${maxInputBytes} bytes`)
  return readLimited(context.stdin, maxInputBytes, { tooLarge })
}

/** Reads a file. Throws a `UserError` if that fails. */
export function readFile(path: string): Buffer {
  try {
    return readFileSync(path)
  } catch (error) {
    throw new UserError(`Failed to read file: ${messageOf(error)}`, 1, { cause: error })
  }
}

/** Reads a text file, or standard input for `-`. */
export async function readText(name: string, context: UserStreams): Promise<string> {
  return name === '-' ? decodeText(await readStdin(context), 'standard input') : decodeText(readFile(name), name)
}
