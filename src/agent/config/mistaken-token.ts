/** Detects `--join FILE` without the `@`, which is treated as a server address, and explains the mistake when the agent cannot join. */
import { statSync } from 'node:fs'
import { isIP } from 'node:net'
import { MeshError } from '../../lib/errors.ts'
import type { JoinSettings } from './join-settings.ts'

/** Returns a hint about the first address that is also the name of a file, or undefined if there is none. */
export function mistakenFile({ addresses }: Pick<JoinSettings, 'addresses'>): string | undefined {
  const name = bareNames(addresses).find(each => statSync(each, { throwIfNoEntry: false })?.isFile())
  return name && `"${name}" is treated as a server address, and there is a file ${name}; to join with the token in it, write @${name}`
}

/** If the agent has no join credentials, prefixes the error with a hint that one of its addresses may have been meant as a token. */
export function withMistakenToken(error: unknown, join: JoinSettings): unknown {
  const { token, encryptKey, aclToken, addresses } = join
  const [name] = bareNames(addresses)
  if (!(error instanceof MeshError) || name === undefined || token || encryptKey || aclToken) return error
  const hint =
    mistakenFile(join) ?? `"${name}" is not a join token, so it is treated as a server address; a file with a token is written @FILE`
  return new MeshError(error.code, `${hint}; ${error.message}`, { cause: error })
}

function bareNames(addresses: JoinSettings['addresses']): string[] {
  return addresses.map(each => each.host).filter(each => isIP(each) === 0 && !each.includes('.') && each !== 'localhost')
}
