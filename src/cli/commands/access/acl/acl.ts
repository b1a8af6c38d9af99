/** `isthmus acl`: bootstrap, agent tokens, and the subcommands for tokens, policies, roles and logins. */
import type { Command } from 'commander'
import { doing, hasReason } from '../../../../api-client/errors.ts'
import { secretIn } from '../../../../api-client/token.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import { registerAuthMethods, registerBindingRules } from './login.ts'
import { registerAclMode } from './mode.ts'
import { registerAclPolicies, registerAclRoles } from './policy.ts'
import { show, tokenText } from './text.ts'
import { registerAclTemplates } from './template.ts'
import { registerAclTokens } from './token.ts'
import { agentCommand, checkFormat, readTextValue, say, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

/** Maps the names of agent tokens on the command line to their names in the HTTP API. */
const agentTokens: Record<string, string> = {
  default: 'default',
  agent: 'agent',
  recovery: 'agent_recovery',
  master: 'agent_recovery',
  dns: 'dns',
  replication: 'replication',
  'config-file-registration': 'config_file_service_registration',
  config_file_service_registration: 'config_file_service_registration',
}

export function registerAcl(program: Command, context: CliContext): void {
  const acl = program.command('acl').description('Manage ACLs: tokens, policies, roles and logins')
  const bootstrap = agentCommand<{ format: string }>(acl, 'bootstrap', 'Create the first management token', context, async call => {
    const format = checkFormat(call.flags.format)
    const [secret] = call.args
    // An argument that does not look like a UUID is a file name, as in Consul.
    const source = secret === undefined || /^(?:[-@]|[0-9a-f-]{36}$)/i.test(secret) ? secret : `@${secret}`
    const body = source === undefined ? undefined : { BootstrapSecret: (await readTextValue(source, 'the secret', context)).trim() }
    const token = await call.client.json('PUT', '/v1/acl/bootstrap', { body }).catch((error: Error) => {
      // Keep the advice on the same line, because scripts extract the reset index from the whole output.
      const next = hasReason(error, 'already-bootstrapped')
        ? '; if the management token is lost, write that number into the file acl-bootstrap-reset in the data_dir of this server, and try again (docs/acl.md)'
        : ''
      throw new UserError(`Failed ACL bootstrapping: ${error.message}${next}`)
    })
    show(context, format, token, each => tokenText(each))
  })
  withFormat(bootstrap).argument('[secret]', 'secret for the token, a UUID; default: generated; FILE, @FILE, or - for standard input')

  agentCommand(acl, 'set-agent-token', 'Set a token that the agent itself uses', context, async ({ client, args }) => {
    const [name = '', token] = args
    const path = Object.hasOwn(agentTokens, name) ? agentTokens[name] : undefined
    if (name === '') throw new UserError('Error! Missing TYPE and TOKEN arguments')
    if (token === undefined) throw new UserError('Error! Missing TOKEN argument')
    if (path === undefined) throw new UserError(`Unknown token type; it is one of: ${Object.keys(agentTokens).join(', ')}`)
    const Token = secretIn(await readTextValue(token, 'the token', context))
    // After a failed command in a pipe, an empty secret would remove the present token.
    if (token === '-' && Token === '') throw new UserError(`Standard input has no token. To remove the token, pass '' instead of -`)
    await doing('setting token', client.call('PUT', apiPath('/v1/agent/token/*', path), { body: { Token } }))
    say(context, `ACL token ${JSON.stringify(name)} set successfully`)
  })
    .argument('[type]', `one of ${Object.keys(agentTokens).join(', ')}`)
    .argument('[token]', 'secret of the token, or the output of "acl token create": a text, @FILE, or - for standard input')

  registerAclMode(acl, context)
  registerAclTokens(acl, context)
  registerAclPolicies(acl, context)
  registerAclRoles(acl, context)
  registerAclTemplates(acl, context)
  registerAuthMethods(acl, context)
  registerBindingRules(acl, context)
}
