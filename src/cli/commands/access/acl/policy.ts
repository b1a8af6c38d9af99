/** `isthmus acl policy` and `isthmus acl role`. */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { grantsOf, idOf, wholeId, withGrants, type GrantFlags } from './grants.ts'
import { policyListText, policyText, roleListText, roleText, show } from './text.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import { agentCommand, checkFormat, collectTexts, readTextValue, say, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

interface Flags extends GrantFlags {
  id?: string
  name?: string
  description?: string
  rules?: string
  validDatacenter?: string[]
  /** False for `--no-merge`. */
  merge: boolean
  meta?: boolean
  format: string
}

const withMeta = (command: Command) => withFormat(command).option('--meta', 'show the hash and the indexes as well')
const withContent = (command: Command) => command.option('--name <name>', 'name').option('--description <text>', 'description')
const withRules = (command: Command) =>
  command
    .option('--rules <rules>', 'rules in HCL or JSON: a text, @FILE, or - for standard input')
    .option('--valid-datacenter <name>', 'datacenter in which it applies; default: all; repeatable', collectTexts)
const strict = { strict: 'true' }
const noMerge = ['--no-merge', 'replace everything: settings without a flag are cleared'] as const

export function registerAclPolicies(acl: Command, context: CliContext): void {
  const policy = acl.command('policy').description('Manage policies')
  const create = agentCommand<Flags>(policy, 'create', 'Create a policy', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    if (!flags.name) throw new UserError("Missing require '-name' flag")
    const Rules = flags.rules === undefined ? '' : await readTextValue(flags.rules, 'the rules', context)
    const body = { Name: flags.name, Description: flags.description ?? '', Rules, Datacenters: flags.validDatacenter }
    const made = await client.json('PUT', '/v1/acl/policy', { body, query: strict }).catch((error: Error) => {
      throw new UserError(`Failed to create new policy: ${error.message}`)
    })
    show(context, format, made, each => policyText(each, flags.meta))
  })
  withMeta(withRules(withContent(create)))

  const update = agentCommand<Flags>(policy, 'update', 'Update the policy with this --id or --name', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const id = await idOf(client, 'policy', flags)
    const current = await client.json('GET', apiPath('/v1/acl/policy/*', id))
    const kept = flags.merge ? current : { Description: '', Rules: '', Datacenters: undefined }
    const body = {
      ID: id,
      Name: flags.name ?? current.Name,
      Description: flags.description ?? kept.Description,
      Rules: flags.rules === undefined ? kept.Rules : await readTextValue(flags.rules, 'the rules', context),
      Datacenters: flags.validDatacenter ?? kept.Datacenters,
    }
    const written = await doing(
      `updating policy ${JSON.stringify(id)}`,
      client.json('PUT', apiPath('/v1/acl/policy/*', id), { body, query: strict }),
    )
    show(context, format, written, each => policyText(each, flags.meta))
  })
  withMeta(withRules(withContent(update)))
    .option('--id <id>', 'id, or a unique prefix')
    .option(...noMerge)

  const read = agentCommand<Flags>(policy, 'read', 'Read a policy', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const id = await idOf(client, 'policy', flags)
    const found = await doing(`reading policy ${JSON.stringify(id)}`, client.json('GET', apiPath('/v1/acl/policy/*', id)))
    show(context, format, found, each => policyText(each, flags.meta))
  })
  withMeta(withWhich(read))

  const list = agentCommand<Flags>(policy, 'list', 'List the policies', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const found = await doing('listing policies', client.json('GET', '/v1/acl/policies'))
    show(context, format, found, all => policyListText(all, flags.meta))
  })
  withMeta(list)
  registerDelete(policy, 'policy', context)
}

const withWhich = (command: Command) => command.option('--id <id>', 'id, or a unique prefix').option('--name <name>', 'name')

function registerDelete(parent: Command, kind: 'policy' | 'role', context: CliContext): void {
  const remove = agentCommand<Flags>(parent, 'delete', `Delete a ${kind}`, context, async ({ client, flags }) => {
    const id = await idOf(client, kind, flags)
    await doing(`deleting ${kind} ${JSON.stringify(id)}`, client.call('DELETE', apiPath(`/v1/acl/${kind}/*`, id)))
    say(context, `${kind === 'policy' ? 'Policy' : 'Role'} ${JSON.stringify(id)} deleted successfully`)
  })
  withWhich(remove)
}

export function registerAclRoles(acl: Command, context: CliContext): void {
  const role = acl.command('role').description('Manage roles')
  const create = agentCommand<Flags>(role, 'create', 'Create a role', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    if (!flags.name) throw new UserError("Missing require '-name' flag")
    const grants = await grantsOf(client, flags)
    if (Object.keys(grants).length === 0) {
      throw new UserError(
        'Cannot create a role without specifying -policy-name, -policy-id, -service-identity, or -node-identity at least once',
      )
    }
    const body = { Name: flags.name, Description: flags.description ?? '', ...grants }
    const made = await client.json('PUT', '/v1/acl/role', { body }).catch((error: Error) => {
      throw new UserError(`Failed to create new role: ${error.message}`)
    })
    show(context, format, made, each => roleText(each, flags.meta))
  })
  withMeta(withGrants(withContent(create), { roles: false }))

  const update = agentCommand<Flags>(
    role,
    'update',
    'Update a role: add the given policies and identities',
    context,
    async ({ client, flags }) => {
      const format = checkFormat(flags.format)
      if (!flags.id) throw new UserError('Cannot update a role without specifying the -id parameter')
      const id = await wholeId(client, 'role', flags.id)
      const current = await doing('when retrieving current role', client.json('GET', apiPath('/v1/acl/role/*', id)))
      const named = await grantsOf(client, flags)
      const kinds = ['Policies', 'ServiceIdentities', 'NodeIdentities', 'TemplatedPolicies'] as const
      const grants = Object.fromEntries(
        kinds
          .filter(kind => current[kind] ?? named[kind])
          .map(kind => [kind, [...(flags.merge ? (current[kind] ?? []) : []), ...(named[kind] ?? [])]]),
      )
      const Description = flags.description ?? (flags.merge ? current.Description : '')
      const body = { ID: id, Name: flags.name ?? current.Name, Description, ...grants }
      const written = await doing(`updating role ${JSON.stringify(id)}`, client.json('PUT', apiPath('/v1/acl/role/*', id), { body }))
      show(context, format, written, each => roleText(each, flags.meta))
    },
  )
  withMeta(withGrants(withContent(update), { roles: false }))
    .option('--id <id>', 'id, or a unique prefix')
    .option(...noMerge)

  const read = agentCommand<Flags>(role, 'read', 'Read a role', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const { id, name } = flags
    if (!id && !name) throw new UserError('Must specify either the -id or -name parameters')
    const path = id ? apiPath('/v1/acl/role/*', await wholeId(client, 'role', id)) : apiPath('/v1/acl/role/name/*', name!)
    const answer = await doing('reading role', client.call('GET', path, {}, [404]))
    if (answer.status === 404) throw new UserError(`Role not found with ${id ? 'ID' : 'name'} ${JSON.stringify(id ?? name)}`)
    show(context, format, client.parse(answer.body), each => roleText(each, flags.meta))
  })
  withMeta(withWhich(read))

  const list = agentCommand<Flags>(role, 'list', 'List the roles', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    show(context, format, await doing('listing roles', client.json('GET', '/v1/acl/roles')), all => roleListText(all, flags.meta))
  })
  withMeta(list)
  registerDelete(role, 'role', context)
}
