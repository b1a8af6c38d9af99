/** Reads the token of a client. */
import { decodeText } from '../lib/text-file.ts'
import { UserError } from '../lib/user-error.ts'
import { readFile } from '../lib/user-input.ts'

export function readToken(file: string): string {
  return checkToken(decodeText(readFile(file), file).trim())
}

export function checkToken(token: string): string {
  if (!/^[\x21-\x7e]*$/.test(token))
    throw new UserError('the token has characters that are not allowed in a token; check for line breaks and blanks in it')
  return token
}
