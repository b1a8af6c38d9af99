/** Text output of `isthmus acl`. It has the format of `consul acl`, because scripts parse it. */
import { say, type Format } from '../../command.ts'
import type { CliContext } from '../../context.ts'

export interface Link {
  ID?: string
  Name?: string
}
export interface ServiceIdentity {
  ServiceName: string
  Datacenters?: string[]
}
export interface NodeIdentity {
  NodeName: string
  Datacenter: string
}
export interface TemplatedPolicy {
  TemplateName: string
  TemplateVariables?: { Name: string } | undefined
  Datacenters?: string[]
}

export interface Holder {
  /** Absent in the `default` partition. */
  Partition?: string
  Description: string
  Policies?: Link[]
  ServiceIdentities?: ServiceIdentity[]
  NodeIdentities?: NodeIdentity[]
  TemplatedPolicies?: TemplatedPolicy[]
  Hash?: string
  CreateIndex?: number
  ModifyIndex?: number
}
export interface TokenView extends Holder {
  AccessorID: string
  SecretID: string
  Roles?: Link[]
  Local: boolean
  AuthMethod?: string
  CreateTime: string
  ExpirationTime?: string
}
export interface RoleView extends Holder {
  ID: string
  Name: string
}
export interface PolicyView extends Pick<Holder, 'Partition' | 'Description' | 'Hash' | 'CreateIndex' | 'ModifyIndex'> {
  ID: string
  Name: string
  Rules?: string
  Datacenters?: string[] | null
}

/** Lines of the form `Name:        value` with aligned values. Rows with an undefined value are left out. */
export function fields(rows: readonly (readonly [string, string | undefined])[], width: number, indent = ''): string[] {
  return rows.flatMap(([name, value]) => (value === undefined ? [] : [`${indent}${`${name}:`.padEnd(width)}${value}`]))
}

export function metaRows({ Hash, CreateIndex, ModifyIndex }: Omit<Holder, 'Description'>, meta = false): [string, string | undefined][] {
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
function grants(holder: Holder & { Roles?: Link[] }, indent = ''): string[] {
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

export function tokenText(token: TokenView, meta?: boolean): string {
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

export function policyText(policy: PolicyView, meta?: boolean): string {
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

export function policyListText(policies: readonly PolicyView[], meta?: boolean): string {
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

export function roleText(role: RoleView, meta?: boolean): string {
  const rows: [string, string | undefined][] = [
    ['ID', role.ID],
    ['Name', role.Name],
    ['Partition', role.Partition],
    ['Description', role.Description],
    ...metaRows(role, meta),
  ]
  return [...fields(rows, 14), ...grants(role), ''].join('\n')
}

export function roleListText(roles: readonly RoleView[], meta?: boolean): string {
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
