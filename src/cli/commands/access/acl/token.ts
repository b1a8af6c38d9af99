/** `isthmus acl token`. */
import { Option, type Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { grantsOf, wholeId, withGrants, type GrantFlags } from './grants.ts'
import { show, tokenText } from './text.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import type { PolicyJson, TokenJson, TokenExpansion } from '../../../../wire/api/acl.ts'
import { agentCommand, checkFormat, durationText, say, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

/** The deprecated --merge-* flags of `update`. Each makes the listed flags add to the token instead of replacing, like --append-*. */
const merges = {
  mergePolicies: ['policyId', 'policyName'],
  mergeRoles: ['roleId', 'roleName'],
  mergeServiceIdentities: ['serviceIdentity'],
  mergeNodeIdentities: ['nodeIdentity'],
} as const satisfies Record<string, readonly (keyof GrantFlags)[]>
type Merge = keyof typeof merges

interface Flags extends GrantFlags, Partial<Record<Merge, boolean>> {
  accessorId?: string
  /** The former name of `--accessor-id`. */
  id?: string
  accessor?: string
  secret?: string
  description?: string
  local?: boolean
  expiresTtl?: string
  self?: boolean
  expanded?: boolean
  meta?: boolean
  format: string
  appendPolicyId?: string[]
  appendPolicyName?: string[]
  appendRoleId?: string[]
  appendRoleName?: string[]
  appendServiceIdentity?: string[]
  appendNodeIdentity?: string[]
  appendTemplatedPolicy?: string[]
  replaceTemplatedPolicy?: string
}

const withMeta = (command: Command) => withFormat(command).option('--meta', 'show the hash and the indexes as well')
const withAccessor = (command: Command) =>
  command
    .option('--accessor-id <id>', 'accessor id of the token, or a unique prefix')
    .addOption(new Option('--id <id>', 'deprecated alias of --accessor-id').hideHelp())

export function registerAclTokens(acl: Command, context: CliContext): void {
  const token = acl.command('token').description('Manage tokens')
  registerCreate(token, context)
  registerUpdate(token, context)

  const read = agentCommand<Flags>(token, 'read', 'Read a token', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const path = flags.self
      ? '/v1/acl/token/self'
      : apiPath('/v1/acl/token/*', await accessorOf(client, flags, 'Must specify the -accessor-id parameter'))
    const query = { expanded: flags.expanded ? 'true' : undefined }
    const found: TokenJson & Partial<TokenExpansion> = await doing('reading token', client.json('GET', path, { query }))
    show(context, format, found, each =>
      [tokenText(each, flags.meta), ...(flags.expanded ? rulesText(each.ExpandedPolicies ?? []) : [])].join('\n'),
    )
  })
  withMeta(withAccessor(read))
    .option('--self', 'read the token that this command uses')
    .option('--expanded', 'show the rules of all its policies and roles as well')

  const list = agentCommand<Flags>(token, 'list', 'List the tokens', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const found = await doing('listing tokens', client.json('GET', '/v1/acl/tokens'))
    show(context, format, found, all => all.map(each => tokenText(each, flags.meta)).join('\n'))
  })
  withMeta(list)

  const clone = agentCommand<Flags>(token, 'clone', 'Create a copy of a token with a new secret', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const id = await accessorOf(client, flags, 'Cannot clone a token without specifying the -accessor-id parameter')
    const body = { Description: flags.description ?? '' }
    show(context, format, await doing('cloning token', client.json('PUT', apiPath('/v1/acl/token/:id/clone', id), { body })), each =>
      tokenText(each),
    )
  })
  withFormat(withAccessor(clone)).option('--description <text>', 'description of the new token')

  const reinstate = agentCommand<Flags>(
    token,
    'reinstate',
    'Restore a token that a wrong clock expired',
    context,
    async ({ client, flags }) => {
      const id = flags.accessorId ?? flags.id
      if (!id) throw new UserError('Name the token with --accessor-id; "isthmus check" lists those that a wrong clock expired')
      const { ExpirationTime } = await doing('reinstating token', client.json('PUT', apiPath('/v1/acl/token/:id/reinstate', id)))
      say(context, `Token ${JSON.stringify(id)} is valid until ${ExpirationTime}`)
    },
  )
  withAccessor(reinstate)

  const remove = agentCommand<Flags>(token, 'delete', 'Delete a token', context, async ({ client, flags }) => {
    const id = await accessorOf(client, flags, 'Must specify the -accessor-id parameter')
    await doing(`deleting token ${JSON.stringify(id)}`, client.call('DELETE', apiPath('/v1/acl/token/*', id)))
    say(context, `Token ${JSON.stringify(id)} deleted successfully`)
  })
  withAccessor(remove)
}

async function accessorOf(client: Parameters<typeof wholeId>[0], { id, accessorId = id }: Flags, missing: string): Promise<string> {
  if (!accessorId) throw new UserError(missing)
  return wholeId(client, 'token', accessorId)
}

/** Formats the rules of all policies. The synthetic policy of an identity is headed by its description, because its name is only a hash. */
function rulesText(policies: readonly PolicyJson[]): string[] {
  return policies.flatMap(({ Name, Description, Rules }) => [
    Name.startsWith('synthetic-policy-') ? `${Description}:` : `${Name}: ${Description}`,
    ...Rules.trim()
      .split('\n')
      .map(line => `   ${line}`),
    '',
  ])
}

function registerCreate(token: Command, context: CliContext): void {
  const create = agentCommand<Flags>(token, 'create', 'Create a token', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const grants = await grantsOf(client, flags)
    if (Object.keys(grants).length === 0) {
      throw new UserError(
        'Cannot create a token without specifying -policy-name, -policy-id, -role-name, -role-id, -service-identity, or -node-identity at least once',
      )
    }
    const body = {
      ...grants,
      Description: flags.description ?? '',
      Local: flags.local ?? false,
      AccessorID: flags.accessor,
      SecretID: flags.secret,
      ExpirationTTL: flags.expiresTtl,
    }
    const made = await client.json('PUT', '/v1/acl/token', { body }).catch((error: Error) => {
      throw new UserError(`Failed to create new token: ${error.message}`)
    })
    show(context, format, made, each => tokenText(each, flags.meta))
  })
  withMeta(withGrants(create, { roles: true }))
    .option('--description <text>', 'description')
    .option('--accessor <id>', 'accessor id, a UUID; default: generated')
    .option('--secret <id>', 'secret, a UUID; default: generated')
    .option('--local', 'valid only in this datacenter')
    .option('--expires-ttl <duration>', 'lifetime', durationText)
}

function registerUpdate(token: Command, context: CliContext): void {
  const update = agentCommand<Flags>(token, 'update', 'Update a token', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const id = await accessorOf(client, flags, 'Cannot update a token without specifying the -accessor-id parameter')
    const current = await doing('when retrieving current token', client.json('GET', apiPath('/v1/acl/token/*', id)))
    const appended: GrantFlags = {
      policyId: flags.appendPolicyId ?? [],
      policyName: flags.appendPolicyName ?? [],
      roleId: flags.appendRoleId ?? [],
      roleName: flags.appendRoleName ?? [],
      serviceIdentity: flags.appendServiceIdentity ?? [],
      nodeIdentity: flags.appendNodeIdentity ?? [],
      templatedPolicy: flags.appendTemplatedPolicy ?? [],
      var: flags.var,
    }
    const replacing: GrantFlags = { ...flags }
    if (flags.replaceTemplatedPolicy) replacing.templatedPolicy = [flags.replaceTemplatedPolicy]
    for (const merge of Object.keys(merges) as Merge[]) {
      if (!flags[merge]) continue
      for (const kind of merges[merge]) {
        appended[kind] = [...(appended[kind] ?? []), ...(flags[kind] ?? [])]
        replacing[kind] = []
      }
    }
    const more = await grantsOf(client, appended)
    // The token keeps its current policies, roles or identities unless a flag of that kind replaces them.
    const next = { ...current, ...(await grantsOf(client, replacing)) }
    const added = Object.fromEntries(
      Object.entries(more).map(([kind, list]) => [
        kind,
        [...((next as unknown as Record<string, unknown[]>)[kind] ?? []), ...(list as unknown[])],
      ]),
    )
    const body = { ...next, ...added, Description: flags.description ?? current.Description }
    show(context, format, await doing('updating token', client.json('PUT', apiPath('/v1/acl/token/*', id), { body })), each =>
      tokenText(each, flags.meta),
    )
  })
  withGrants(withGrants(withMeta(withAccessor(update)), { roles: true }), { roles: true, prefix: 'append-' }).option(
    '--description <text>',
    'description',
  )
  update.addOption(new Option('--replace-templated-policy <name>', "Consul's name of --templated-policy").hideHelp())
  for (const each of ['policies', 'roles', 'service-identities', 'node-identities'])
    update.addOption(new Option(`--merge-${each}`, 'former way to append').hideHelp())
}
