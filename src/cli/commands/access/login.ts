/** `isthmus login` and `isthmus logout`: exchanges a JSON web token for an ACL token in a file, and deletes that token. */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { messageOf } from '../../../lib/errors.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { decodeText } from '../../../lib/text/text-file.ts'
import { UserError } from '../../../lib/user-error.ts'
import { readFile } from '../../../lib/host/user-input.ts'
import { agentCommand, collectPairs } from '../../command.ts'
import type { CliContext } from '../../context.ts'

interface Flags {
  method?: string
  bearerTokenFile?: string
  tokenSinkFile?: string
  meta?: Record<string, string>
}

export function registerLogin(program: Command, context: CliContext): void {
  agentCommand<Flags>(program, 'login', 'Log in with an auth method to get a token', context, async ({ client, flags }) => {
    const { method, bearerTokenFile, tokenSinkFile, meta = {} } = flags
    for (const [flag, value] of Object.entries({ method, 'token-sink-file': tokenSinkFile, 'bearer-token-file': bearerTokenFile })) {
      if (!value) throw new UserError(`Missing required '-${flag}' flag`)
    }
    const BearerToken = decodeText(readFile(bearerTokenFile!), bearerTokenFile!).trim()
    if (BearerToken === '') throw new UserError(`No bearer token found in ${bearerTokenFile}`)
    const body = { AuthMethod: method, BearerToken, Meta: meta }
    const { SecretID } = await doing('logging in', client.json('POST', '/v1/acl/login', { body }))
    writeSecret(tokenSinkFile!, SecretID)
  })
    .option('--method <name>', 'name of the auth method')
    .option('--bearer-token-file <file>', 'file with the JSON web token for the auth method')
    .option('--token-sink-file <file>', 'file to write the token to, readable only for this user')
    .option('--meta <key=value>', 'metadata of the token; repeatable', collectPairs)

  agentCommand(program, 'logout', 'Log out: delete the token of a login', context, async ({ client }) => {
    await doing('destroying token', client.call('POST', '/v1/acl/logout'))
  })
}

function writeSecret(path: string, secret: string): void {
  try {
    replaceFile(path, secret, 0o600, { isSecret: true })
  } catch (error) {
    throw new UserError(`Error writing token to file sink: ${messageOf(error)}`, 1, { cause: error })
  }
}
