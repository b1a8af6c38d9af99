/** Reads the token of a client. A token file may be replaced while a proxy runs, so it is read for each request. */
import { statSync } from 'node:fs'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { decodeText } from '../lib/text/text-file.ts'
import { UserError } from '../lib/user-error.ts'
import { readFile } from '../lib/host/user-input.ts'

/** The token that was last read from each file, by path. */
const lastTokens = new Map<string, string>()

/** Throws if the file cannot be read, or contains anything but a token. */
export function readToken(file: string): string {
  const last = lastTokens.get(file)
  // A pipe can be read only once.
  if (last !== undefined && statSync(file, { throwIfNoEntry: false })?.isFile() === false) return last
  const token = checkToken(secretIn(decodeText(readFile(file), file))) || (last ?? '')
  lastTokens.set(file, token)
  return token
}

/** Returns the secret of a token. `text` is that secret, or the output of `acl token create` in either format. */
export function secretIn(text: string): string {
  return /(?:^SecretID: +|"SecretID": *")([^\s"]+)["\r\n]/m.exec(text)?.[1] ?? text.trim()
}

/** Returns the current token. While the token file is missing, empty or half written, returns the last token read from it. */
export function currentToken({ token, tokenFile }: Pick<AgentAddress, 'token' | 'tokenFile'>): string | undefined {
  try {
    return tokenFile === undefined ? token : readToken(tokenFile)
  } catch {
    return lastTokens.get(tokenFile!)
  }
}

export function checkToken(token: string): string {
  if (!/^[\x21-\x7e]*$/.test(token))
    throw new UserError('the token has characters that are not allowed in a token; check for line breaks and spaces in it')
  return token
}
