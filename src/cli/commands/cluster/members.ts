/** `isthmus members`: lists the members of the cluster. */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { agentCommand, say, table } from '../../command.ts'
import { refuseFlag } from '../../consul-names.ts'
import type { CliContext } from '../../context.ts'
import { hiddenRecords } from '../../hidden-records.ts'
import { hostPort } from '../../../lib/net/address.ts'
import type { MemberJson } from '../../../wire/api/agent.ts'

/** States as numbered by Serf. */
const states = ['none', 'alive', 'leaving', 'left', 'failed']

export function registerMembers(program: Command, context: CliContext): void {
  const command = agentCommand<{ detailed?: boolean; wan?: boolean; status: string; filter?: string }>(
    program,
    'members',
    'List the members of the cluster',
    context,
    async call => {
      const { detailed, wan, filter } = call.flags
      const status = pattern(call.flags.status)
      const query = wan ? { wan: '1', filter } : { segment: '_all', filter }
      const all = await doing('retrieving members', call.client.json('GET', '/v1/agent/members', { query }))
      const members = all.filter(each => status.test(stateOf(each))).sort((a, b) => (a.Name < b.Name ? -1 : 1))
      if (members.length === 0) {
        const hidden = await hiddenRecords(call.client)
        throw new UserError(['No members match the given query.', ...(hidden === undefined ? [] : [hidden])].join('\n'), 2)
      }
      say(context, detailed ? detailedTable(members) : briefTable(members))
    },
  )
    .option('--detailed', 'show the tags')
    .option('--wan', 'members across datacenters')
    .option('--status <pattern>', 'only members whose state matches this regular expression', '.*')
    .option('--filter <expression>', 'only members that match this filter expression')
  refuseFlag(command, '--segment <name>', 'network segments are not supported.')
}

function pattern(text: string): RegExp {
  try {
    return new RegExp(text)
  } catch (error) {
    throw new UserError(`Failed to compile status regexp: ${(error as Error).message}`)
  }
}

function stateOf(member: MemberJson): string {
  return states[member.Status] ?? 'none'
}

/** Omits port 0, which client agents report because they listen on no port for other agents. */
function addressOf({ Addr, Port }: MemberJson): string {
  return Port === 0 ? Addr : hostPort(Addr, Port)
}

function briefTable(members: MemberJson[]): string {
  const rows = members.map(member => {
    const { role, build, dc, ap, segment } = member.Tags
    return [
      member.Name,
      addressOf(member),
      stateOf(member),
      role === 'consul' ? 'server' : role === 'node' ? 'client' : 'unknown',
      build?.split(':', 1)[0] || '< 0.3',
      String(member.ProtocolCur),
      dc ?? '',
      ap ?? 'default',
      segment || (role === 'consul' ? '<all>' : '<default>'),
    ]
  })
  return table([['Node', 'Address', 'Status', 'Type', 'Build', 'Protocol', 'DC', 'Partition', 'Segment'], ...rows])
}

function detailedTable(members: MemberJson[]): string {
  const rows = members.map(member => {
    // Consul's command adds these tags for servers of the community edition.
    const own = { ap: member.Tags['ap'] ?? 'default', ...(member.Tags['role'] === 'consul' ? { segment: '<all>' } : {}) }
    const tags = Object.entries({ ...member.Tags, ...own })
      .map(([key, value]) => `${key}=${value}`)
      .sort()
    return [member.Name, addressOf(member), stateOf(member), tags.join(',')]
  })
  return table([['Node', 'Address', 'Status', 'Tags'], ...rows])
}
