/** `isthmus acl auth-method` and `isthmus acl binding-rule`. */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { variablesOf, wholeId } from './grants.ts'
import { fields, metaRows, show } from './text.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import type { AuthMethodJson, BindingRuleJson } from '../../../../wire/api/acl.ts'
import { agentCommand, checkFormat, durationText, readTextValue, say, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

interface Flags {
  id?: string
  name?: string
  type?: string
  displayName?: string
  description?: string
  maxTokenTtl?: string
  tokenLocality?: string
  config?: string
  kubernetesHost?: string
  kubernetesCaCert?: string
  kubernetesServiceAccountJwt?: string
  method?: string
  bindType?: string
  bindName?: string
  bindVars?: string
  selector?: string
  merge: boolean
  meta?: boolean
  format: string
}

const withMeta = (command: Command) => withFormat(command).option('--meta', 'show the indexes as well')
const noMerge = ['--no-merge', 'replace everything: settings without a flag are cleared'] as const

function methodText(method: AuthMethodJson, meta?: boolean): string {
  const rows: [string, string | undefined][] = [
    ['Name', method.Name],
    ['Type', method.Type],
    ['Partition', method.Partition],
    ['DisplayName', method.DisplayName ?? ''],
    ['Description', method.Description ?? ''],
    ['MaxTokenTTL', method.MaxTokenTTL],
    ['TokenLocality', method.TokenLocality],
    ...metaRows(method, meta),
  ]
  return [...fields(rows, 15), 'Config:', JSON.stringify(method.Config ?? {}, undefined, 2)].join('\n')
}

function withMethod(command: Command): Command {
  return withMeta(command)
    .option('--name <name>', 'name of the auth method')
    .option('--display-name <text>', 'name for display')
    .option('--description <text>', 'description')
    .option('--max-token-ttl <duration>', 'lifetime of its tokens', durationText)
    .option('--token-locality <where>', 'local or global')
    .option('--config <json>', 'configuration as JSON: a text, @FILE, or - for standard input')
    .option('--kubernetes-host <address>', 'for type kubernetes: address of the Kubernetes API')
    .option('--kubernetes-ca-cert <pem>', 'for type kubernetes: CA certificate of the Kubernetes API; @FILE, or - for standard input')
    .option(
      '--kubernetes-service-account-jwt <token>',
      'for type kubernetes: token with permission to review tokens; @FILE, or - for standard input',
    )
}

/** Builds the auth method's Config from --config and the --kubernetes-* flags. Returns undefined if none of them is given. */
async function configOf(flags: Flags, context: CliContext): Promise<Record<string, unknown> | undefined> {
  const text = async (value: string | undefined, what: string) => (value === undefined ? undefined : readTextValue(value, what, context))
  const given = await text(flags.config, 'the configuration')
  let config: Record<string, unknown> | undefined
  try {
    if (given !== undefined) config = JSON.parse(given) as Record<string, unknown>
  } catch (error) {
    throw new UserError(`Error parsing JSON for auth method config: ${messageOf(error)}`)
  }
  const kubernetes = {
    Host: flags.kubernetesHost,
    CACert: await text(flags.kubernetesCaCert, 'the CA'),
    ServiceAccountJWT: (await text(flags.kubernetesServiceAccountJwt, 'the token'))?.trim(),
  }
  const named = Object.fromEntries(Object.entries(kubernetes).filter(([, value]) => value !== undefined))
  return config === undefined && Object.keys(named).length === 0 ? undefined : { ...config, ...named }
}

export function registerAuthMethods(acl: Command, context: CliContext): void {
  const method = acl.command('auth-method').description('Manage auth methods, which verify logins')
  const create = agentCommand<Flags>(method, 'create', 'Create an auth method', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    if (!flags.type) throw new UserError("Missing required '-type' flag")
    if (!flags.name) throw new UserError("Missing required '-name' flag")
    const body = { ...methodOf(flags), Name: flags.name, Type: flags.type, Config: await configOf(flags, context) }
    const made = await doing('creating new auth method', client.json('PUT', '/v1/acl/auth-method', { body }))
    show(context, format, made, each => methodText(each, flags.meta))
  })
  withMethod(create).option('--type <type>', 'jwt or kubernetes')

  const update = agentCommand<Flags>(method, 'update', 'Update an auth method', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const current = await methodNamed(client, flags)
    const path = apiPath('/v1/acl/auth-method/*', current.Name)
    const config = await configOf(flags, context)
    const kept = flags.merge ? current : { Name: current.Name, Type: current.Type }
    // --config replaces the whole configuration; the other flags change a single setting.
    const Config = flags.config === undefined && flags.merge ? { ...current.Config, ...config } : config
    const written = await doing('updating auth method', client.json('PUT', path, { body: { ...kept, ...methodOf(flags), Config } }))
    show(context, format, written, each => methodText(each, flags.meta))
  })
  withMethod(update).option(...noMerge)

  const read = agentCommand<Flags>(method, 'read', 'Read an auth method', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    show(context, format, await methodNamed(client, flags), each => methodText(each, flags.meta))
  })
  withMeta(read).option('--name <name>', 'name of the auth method')

  const list = agentCommand<Flags>(method, 'list', 'List the auth methods', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const found = await doing('listing auth methods', client.json('GET', '/v1/acl/auth-methods'))
    const rows = (each: Omit<AuthMethodJson, 'Config'>): [string, string | undefined][] => [
      ['Type', each.Type],
      ['Partition', each.Partition],
      ['DisplayName', each.DisplayName],
      ['Description', each.Description ?? ''],
      ...metaRows(each, flags.meta),
    ]
    show(context, format, found, all => [...all.flatMap(each => [`${each.Name}:`, ...fields(rows(each), 14, '   ')]), ''].join('\n'))
  })
  withMeta(list)

  agentCommand<Flags>(method, 'delete', 'Delete an auth method and the tokens created by it', context, async ({ client, flags }) => {
    const name = nameOf(flags)
    await doing(`deleting auth method ${JSON.stringify(name)}`, client.call('DELETE', apiPath('/v1/acl/auth-method/*', name)))
    say(context, `Auth method ${JSON.stringify(name)} deleted successfully`)
  }).option('--name <name>', 'name of the auth method')
}

function nameOf({ name }: Flags): string {
  if (!name) throw new UserError('Must specify the -name parameter')
  return name
}

async function methodNamed(client: Parameters<typeof wholeId>[0], flags: Flags): Promise<AuthMethodJson> {
  const name = nameOf(flags)
  const answer = await doing('reading auth method', client.call('GET', apiPath('/v1/acl/auth-method/*', name), {}, [404]))
  if (answer.status === 404) throw new UserError(`Auth method not found with name ${JSON.stringify(name)}`)
  return client.parse(answer.body)
}

/** Returns only the settings whose flags were given, so that an update keeps the others. */
function methodOf({ displayName, description, maxTokenTtl, tokenLocality }: Flags): Partial<AuthMethodJson> {
  const given = { DisplayName: displayName, Description: description, MaxTokenTTL: maxTokenTtl, TokenLocality: tokenLocality }
  return Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined))
}

const ruleRows = (rule: BindingRuleJson, meta?: boolean): [string, string | undefined][] => [
  ['Partition', rule.Partition],
  ['AuthMethod', rule.AuthMethod],
  ['Description', rule.Description],
  ['BindType', rule.BindType],
  ['BindName', rule.BindName],
  ['BindVars', rule.BindVars && `name=${rule.BindVars.Name}`],
  ['Selector', rule.Selector],
  ...metaRows(rule, meta),
]
const ruleText = (rule: BindingRuleJson, meta?: boolean) => [...fields([['ID', rule.ID], ...ruleRows(rule, meta)], 14), ''].join('\n')

function withRule(command: Command): Command {
  return withMeta(command)
    .option('--description <text>', 'description')
    .option('--selector <expression>', 'which logins it applies to; default: all')
    .option('--bind-type <type>', 'what a login gets: service, node, role, policy or templated-policy')
    .option('--bind-name <name>', 'its name; ${...} inserts properties of the login')
    .option('--bind-vars <name=value>', 'variable of the templated policy, such as name=${value.service}')
}

export function registerBindingRules(acl: Command, context: CliContext): void {
  const rule = acl.command('binding-rule').description('Manage binding rules, which give permissions to logins')
  const create = agentCommand<Flags>(rule, 'create', 'Create a binding rule', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    for (const [flag, value] of Object.entries({ method: flags.method, 'bind-type': flags.bindType, 'bind-name': flags.bindName })) {
      if (!value) throw new UserError(`Missing required '-${flag}' flag`)
    }
    const body = { ...ruleOf(flags), AuthMethod: flags.method }
    const made = await doing('creating new binding rule', client.json('PUT', '/v1/acl/binding-rule', { body }))
    show(context, format, made, each => ruleText(each, flags.meta))
  })
  withRule(create).option('--method <name>', 'name of the auth method')

  const update = agentCommand<Flags>(rule, 'update', 'Update a binding rule', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const current = await ruleWithId(client, flags)
    const kept = flags.merge ? current : { ID: current.ID, AuthMethod: current.AuthMethod }
    const path = apiPath('/v1/acl/binding-rule/*', current.ID)
    const written = await doing('updating binding rule', client.json('PUT', path, { body: { ...kept, ...ruleOf(flags) } }))
    show(context, format, written, each => ruleText(each, flags.meta))
  })
  withRule(update)
    .option('--id <id>', 'id of the rule, or a unique prefix')
    .option(...noMerge)

  const read = agentCommand<Flags>(rule, 'read', 'Read a binding rule', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    show(context, format, await ruleWithId(client, flags), each => ruleText(each, flags.meta))
  })
  withMeta(read).option('--id <id>', 'id of the rule, or a unique prefix')

  const list = agentCommand<Flags>(rule, 'list', 'List the binding rules', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const query = { authmethod: flags.method }
    const found = await doing('listing binding rules', client.json('GET', '/v1/acl/binding-rules', { query }))
    show(context, format, found, all =>
      [...all.flatMap(each => [`${each.ID}:`, ...fields(ruleRows(each, flags.meta), 14, '   ')]), ''].join('\n'),
    )
  })
  withMeta(list).option('--method <name>', 'only those of this auth method')

  agentCommand<Flags>(rule, 'delete', 'Delete a binding rule', context, async ({ client, flags }) => {
    if (!flags.id) throw new UserError('Must specify the -id parameter')
    const id = await wholeId(client, 'binding-rule', flags.id)
    await doing(`deleting binding rule ${JSON.stringify(id)}`, client.call('DELETE', apiPath('/v1/acl/binding-rule/*', id)))
    say(context, `Binding rule ${JSON.stringify(id)} deleted successfully`)
  }).option('--id <id>', 'id of the rule, or a unique prefix')
}

async function ruleWithId(client: Parameters<typeof wholeId>[0], flags: Flags): Promise<BindingRuleJson> {
  if (!flags.id) throw new UserError('Must specify the -id parameter')
  const id = await wholeId(client, 'binding-rule', flags.id)
  const answer = await doing('reading binding rule', client.call('GET', apiPath('/v1/acl/binding-rule/*', id), {}, [404]))
  if (answer.status === 404) throw new UserError(`Binding rule not found with ID ${JSON.stringify(id)}`)
  return client.parse(answer.body)
}

function ruleOf({ description, selector, bindType, bindName, bindVars }: Flags): Partial<BindingRuleJson> {
  const given = { Description: description, Selector: selector, BindType: bindType, BindName: bindName, BindVars: variablesOf(bindVars) }
  return Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined))
}
