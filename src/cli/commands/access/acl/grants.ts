/** Helpers for the acl commands: the flags that attach policies, roles and identities to tokens and roles, and lookup of IDs by prefix. */
import type { Command } from 'commander'
import { UserError } from '../../../../lib/user-error.ts'
import { anonymousAccessorId } from '../../../../mesh/acl/authorizer.ts'
import type { Link, NodeIdentity, ServiceIdentity, TemplatedPolicy } from './text.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { collectTexts } from '../../../command.ts'
import { refuseFlag } from '../../../consul-names.ts'

export interface GrantFlags {
  policyId?: string[]
  policyName?: string[]
  roleId?: string[]
  roleName?: string[]
  serviceIdentity?: string[]
  nodeIdentity?: string[]
  templatedPolicy?: string[]
  var?: string | undefined
}

export interface Grants {
  Policies?: Link[]
  Roles?: Link[]
  ServiceIdentities?: ServiceIdentity[]
  NodeIdentities?: NodeIdentity[]
  TemplatedPolicies?: TemplatedPolicy[]
}

/** Adds the flags. The prefix `append-` is for flags that add to the existing grants instead of replacing them. */
export function withGrants(command: Command, { roles, prefix = '' }: { roles: boolean; prefix?: string }): Command {
  const add = (name: string, what: string) => command.option(`--${prefix}${name}`, `${what}; repeatable`, collectTexts)
  add('policy-id <id>', 'id of a policy, or a unique prefix')
  add('policy-name <name>', 'name of a policy')
  if (roles) {
    add('role-id <id>', 'id of a role, or a unique prefix')
    add('role-name <name>', 'name of a role')
  }
  add('service-identity <name>', 'identity of a service: NAME or NAME:DATACENTER1,DATACENTER2')
  add('node-identity <name>', 'identity of a node: NAME:DATACENTER')
  add('templated-policy <name>', 'a templated policy, such as builtin/dns')
  refuseFlag(
    command,
    `--${prefix}templated-policy-file <file>`,
    'files of templated policies are not supported; use --templated-policy and --var.',
  )
  return prefix === '' ? command.option('--var <name:value>', 'variable of the templated policy, such as name:web') : command
}

/** Reads the policies, roles and identities from the flags. Empty lists are left out of the result. */
export async function grantsOf(client: AgentClient, flags: GrantFlags): Promise<Grants> {
  const links = async (kind: Kind, ids: string[] = [], names: string[] = []): Promise<Link[]> => [
    ...names.map(Name => ({ Name })),
    ...(await Promise.all(ids.map(async id => ({ ID: await wholeId(client, kind, id) })))),
  ]
  const found = {
    Policies: await links('policy', flags.policyId, flags.policyName),
    Roles: await links('role', flags.roleId, flags.roleName),
    ServiceIdentities: (flags.serviceIdentity ?? []).map(serviceOf),
    NodeIdentities: (flags.nodeIdentity ?? []).map(nodeOf),
    TemplatedPolicies: (flags.templatedPolicy ?? []).map(TemplateName => ({ TemplateName, TemplateVariables: variablesOf(flags.var) })),
  }
  return Object.fromEntries(Object.entries(found).filter(([, list]) => list.length > 0)) as Grants
}

function serviceOf(text: string): ServiceIdentity {
  const [ServiceName = '', datacenters, ...more] = text.split(':')
  const Datacenters = datacenters?.split(',').filter(each => each !== '')
  // `NAME:` without a datacenter would grant the identity nowhere.
  if (ServiceName === '' || more.length > 0 || Datacenters?.length === 0) throw malformed('service', text)
  return { ServiceName, ...(Datacenters && { Datacenters }) }
}

function nodeOf(text: string): NodeIdentity {
  const [NodeName = '', Datacenter = '', ...more] = text.split(':')
  if (NodeName === '' || Datacenter === '' || more.length > 0) throw malformed('node', text)
  return { NodeName, Datacenter }
}

export function variablesOf(text: string | undefined): TemplatedPolicy['TemplateVariables'] {
  if (text === undefined) return undefined
  const Name = /^name[:=](.+)$/i.exec(text)?.[1]
  if (Name === undefined) throw new UserError(`Malformed variable ${JSON.stringify(text)}; write name:VALUE`)
  return { Name }
}

function malformed(kind: string, text: string): UserError {
  return new UserError(`Malformed -${kind}-identity argument: ${JSON.stringify(text)}`)
}

type Kind = 'policy' | 'role' | 'token' | 'binding-rule'

const lists = {
  policy: { path: '/v1/acl/policies', what: 'policy' },
  role: { path: '/v1/acl/roles', what: 'role' },
  token: { path: '/v1/acl/tokens', what: 'token' },
  'binding-rule': { path: '/v1/acl/binding-rules', what: 'rule' },
} as const

/** Expands an ID prefix to the full ID. Throws if no ID, or more than one, begins with it. */
export async function wholeId(client: AgentClient, kind: Kind, begin: string): Promise<string> {
  if (begin.length === 36) return begin
  if (kind === 'token' && begin === 'anonymous') return anonymousAccessorId
  const { path, what } = lists[kind]
  const all = await client.json('GET', path)
  const ids = all.map(each => ('ID' in each ? each.ID : each.AccessorID)).filter(id => id.startsWith(begin.toLowerCase()))
  const refuse = (why: string) => new UserError(`Error determining ${what} ID: ${why}`)
  if (begin === '' || ids.length === 0) throw refuse(`No such ${what} ID with prefix: ${begin}`)
  if (ids.length > 1) throw refuse(`${ids.length} IDs begin with ${begin}; give more characters`)
  return ids[0]!
}

/** The id from `--id` or `--name`. */
export async function idOf(client: AgentClient, kind: 'policy' | 'role', { id, name }: { id?: string; name?: string }): Promise<string> {
  if (id) return wholeId(client, kind, id)
  if (!name) throw new UserError(`Must specify either the -id or -name parameters`)
  const all = await client.json('GET', lists[kind].path)
  const found = all.find(each => each.Name.toLowerCase() === name.toLowerCase())
  if (found) return found.ID
  throw new UserError(`Error determining ${kind} ID: No such ${kind} with name${kind === 'policy' ? ':' : ''} ${name}`)
}
