/** `isthmus operator usage`: counts services, instances and nodes. */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import type { Usage } from '../../../../wire/api/operator.ts'
import { agentCommand, entriesByName, say, table } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

interface Flags {
  connect?: boolean
  billable?: boolean
  allDatacenters?: boolean
}

export function registerUsage(operator: Command, context: CliContext): void {
  const usage = operator.command('usage').description('Show the usage of the cluster')
  agentCommand<Flags>(usage, 'instances', 'Count the instances of services', context, async call => {
    const { connect, billable, allDatacenters } = call.flags
    if (connect && billable) throw new UserError('Cannot specify both -billable and -connect flags')
    const query = { global: allDatacenters ? '' : undefined }
    const { Usage: found } = await doing('fetching usage information', call.client.json('GET', '/v1/operator/usage', { query }))
    const all = entriesByName(found)
    const parts: string[] = []
    if (!connect) parts.push(billed(all, allDatacenters === true), counted(all))
    if (!billable) parts.push(meshed(all, allDatacenters === true))
    say(context, parts.join('\n\n\n'))
  })
    .option('--all-datacenters', 'show the datacenter in each row')
    .option('--billable', 'count only ordinary services')
    .option('--connect', 'count only proxies, gateways and Connect-native services')
}

type Rows = [string, Usage][]

/** Formats a table as Consul does. */
function spaced(rows: (string | number)[][]): string {
  return table(
    rows.map(row => row.map(String)),
    6,
  )
}

const sum = (all: Rows, count: (usage: Usage) => number) => all.reduce((total, [, usage]) => total + count(usage), 0)

function billed(all: Rows, named: boolean): string {
  const total = sum(all, each => each.BillableServiceInstances)
  const lines = all.map(([name, each]) => `${name} Billable Service Instances: ${each.BillableServiceInstances}`)
  const rows = all.map(([name, each]) => [...(named ? [name] : []), each.Services, each.BillableServiceInstances])
  const head = [...(named ? ['Datacenter'] : []), 'Services', 'Service instances']
  const foot = named ? [[], ['Total', sum(all, each => each.Services), total]] : []
  return [`Billable Service Instances Total: ${total}`, ...lines, '', 'Billable Services', spaced([head, ...rows, ...foot])].join('\n')
}

function counted(all: Rows): string {
  const rows = all.map(([name, each]) => [name, each.Nodes])
  return `Nodes\n${spaced([['Datacenter', 'Count'], ...rows, [], ['Total', sum(all, each => each.Nodes)]])}`
}

function meshed(all: Rows, named: boolean): string {
  const rows = all.flatMap(([name, each]) =>
    entriesByName(each.ConnectServiceInstances).map(([kind, count]) => [...(named ? [name] : []), kind, count]),
  )
  const total = sum(all, each => Object.values(each.ConnectServiceInstances).reduce((a, b) => a + b, 0))
  return `Connect Services\n${spaced([[...(named ? ['Datacenter'] : []), 'Type', 'Service instances'], ...rows, ...(named ? [[], ['Total', '', total]] : [])])}`
}
