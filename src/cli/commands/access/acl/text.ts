/** Text output of `isthmus acl`. It has the format of `consul acl`, because scripts parse it. */
import type { TokenJson, PolicyJson, RoleJson, ListedPolicy } from '../../../../wire/api/acl.ts'
import type { Indexes } from '../../../../wire/api/json.ts'
import { say, type Format } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

type Item<Key extends keyof TokenJson> = NonNullable<TokenJson[Key]> extends (infer Element)[] ? Element : never

/** A request may name a policy or role by either member. */
export type Link = Partial<Item<'Policies'>>
export type ServiceIdentity = Item<'ServiceIdentities'>
export type NodeIdentity = Item<'NodeIdentities'>
export type TemplatedPolicy = Item<'TemplatedPolicies'>

/** Lines of the form `Name:        value` with aligned values. Rows with an undefined value are left out. */
export function fields(rows: readonly (readonly [string, string | undefined])[], width: number, indent = ''): string[] {
  return rows.flatMap(([name, value]) => (value === undefined ? [] : [`${indent}${`${name}:`.padEnd(width)}${value}`]))
}

export function metaRows({ Hash, CreateIndex, ModifyIndex }: Indexes & { Hash?: string }, meta = false): [string, string | undefined][] {
  if (!meta) return []
  return [
    ['Hash', Hash === undefined ? undefined : Buffer.from(Hash, 'base64').toString('hex')],
    ['Create Index', String(CreateIndex)],
    ['Modify Index', String(ModifyIndex)],
  ]
}

function listed(title: string, lines: readonly string[] | undefined, indent: string): string[] {
  return lines === undefined || lines.length === 0 ? [] : [`${indent}${title}:`, ...lines.map(line => `${indent}   ${line}`)]
}

const linkText = ({ ID, Name }: Link) => `${ID} - ${Name}`
const serviceText = ({ ServiceName, Datacenters = [] }: ServiceIdentity) =>
  `${ServiceName} (Datacenters: ${Datacenters.length === 0 ? 'all' : Datacenters.join(', ')})`
const templatedLines = ({ TemplateName, TemplateVariables, Datacenters = [] }: TemplatedPolicy) => [
  TemplateName,
  ...(TemplateVariables ? [`   Name: ${TemplateVariables.Name}`] : []),
  `   Datacenters: ${Datacenters.join(', ') || 'all'}`,
]

/** Formats the policies, roles and identities of a token or role. */
function grants(holder: Omit<RoleJson, 'ID' | 'Name'> & Pick<TokenJson, 'Roles'>, indent = ''): string[] {
  return [
    ...listed('Policies', holder.Policies?.map(linkText), indent),
    ...listed('Roles', holder.Roles?.map(linkText), indent),
    ...listed('Service Identities', holder.ServiceIdentities?.map(serviceText), indent),
    ...listed(
      'Node Identities',
      holder.NodeIdentities?.map(each => `${each.NodeName} (Datacenter: ${each.Datacenter})`),
      indent,
    ),
    ...listed('Templated Policies', holder.TemplatedPolicies?.flatMap(templatedLines), indent),
  ]
}

/** Formats a time as Go does. */
function timeText(time: string | undefined): string | undefined {
  return time === undefined ? undefined : `${time.replace('T', ' ').replace(/Z$/, '')} +0000 UTC`
}

export function tokenText(token: TokenJson, meta?: boolean): string {
  const rows: [string, string | undefined][] = [
    ['AccessorID', token.AccessorID],
    ['SecretID', token.SecretID],
    ['Partition', token.Partition],
    ['Description', token.Description],
    ['Local', String(token.Local)],
    ['Auth Method', token.AuthMethod],
    ['Create Time', timeText(token.CreateTime)],
    ['Expiration Time', timeText(token.ExpirationTime)],
    ...metaRows(token, meta),
  ]
  return [...fields(rows, 18), ...grants(token), ''].join('\n')
}

export function policyText(policy: PolicyJson, meta?: boolean): string {
  const rows: [string, string | undefined][] = [
    ['ID', policy.ID],
    ['Name', policy.Name],
    ['Partition', policy.Partition],
    ['Description', policy.Description],
    ['Datacenters', (policy.Datacenters ?? []).join(', ')],
    ...metaRows(policy, meta),
  ]
  return [...fields(rows, 14), 'Rules:', policy.Rules ?? ''].join('\n')
}

export function policyListText(policies: readonly ListedPolicy[], meta?: boolean): string {
  return policies
    .flatMap(policy => [
      `${policy.Name}:`,
      ...fields(
        [
          ['ID', policy.ID],
          ['Partition', policy.Partition],
          ['Description', policy.Description],
          ['Datacenters', (policy.Datacenters ?? []).join(', ')],
          ...metaRows(policy, meta),
        ],
        14,
        '   ',
      ),
    ])
    .concat('')
    .join('\n')
}

export function roleText(role: RoleJson, meta?: boolean): string {
  const rows: [string, string | undefined][] = [
    ['ID', role.ID],
    ['Name', role.Name],
    ['Partition', role.Partition],
    ['Description', role.Description],
    ...metaRows(role, meta),
  ]
  return [...fields(rows, 14), ...grants(role), ''].join('\n')
}

export function roleListText(roles: readonly RoleJson[], meta?: boolean): string {
  return roles
    .flatMap(role => [
      `${role.Name}:`,
      ...fields([['ID', role.ID], ['Partition', role.Partition], ['Description', role.Description], ...metaRows(role, meta)], 14, '   '),
      ...grants(role, '   '),
    ])
    .concat('')
    .join('\n')
}

/** Prints a result in the requested format. An empty list prints nothing, as scripts expect. */
export function show<T>(context: CliContext, format: Format, value: T, text: (value: T) => string): void {
  if (format === 'json') return say(context, JSON.stringify(value, undefined, 4))
  if (Array.isArray(value) && value.length === 0) return
  say(context, text(value))
}
