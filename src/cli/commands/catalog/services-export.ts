/**
 * `isthmus services export` and `unexport` edit the consumers of a service in the exported-services entry, which is named after its
 * partition. `isthmus services exported-services` lists the exports.
 */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { listIfKnown } from '../../list-entries.ts'
import { agentCommand, checkFormat, commaSeparated, say, table, withFormat, type AgentCall } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { editEntry } from '../../edit-entry.ts'
import { KnownNames, printNotes } from '../../known-names.ts'
import { ownPartition } from '../../own-partition.ts'

interface Consumer {
  Peer?: string
  Partition?: string
  SamenessGroup?: string
}

interface ExportedService {
  Name: string
  Consumers?: Consumer[]
}

interface Flags {
  name?: string
  consumerPeers?: string[]
  consumerPartitions?: string[]
}

export function registerExport(services: Command, context: CliContext): void {
  registerList(services, context)
  const commands = [
    agentCommand<Flags>(services, 'export', 'Export a service to peers or to other partitions', context, exportService),
    agentCommand<Flags>(services, 'unexport', 'Stop exporting a service; its intentions stay', context, unexportService),
  ]
  for (const command of commands)
    command
      .option('--name <name>', 'name of the service')
      .option('--consumer-peers <peers>', 'names of the peerings: a,b', commaSeparated)
      .option('--consumer-partitions <names>', 'names of other partitions of this cluster: a,b', commaSeparated)
}

function parseFlags({ name, consumerPeers: peers = [], consumerPartitions = [] }: Flags) {
  const partitions = consumerPartitions.map(each => each.toLowerCase())
  if (!name) throw new UserError('Missing the required -name flag')
  if (peers.length + partitions.length === 0) throw new UserError('Missing the required -consumer-peers or -consumer-partitions flag')
  const to = [...listed('cluster peers', peers), ...listed('partitions', partitions)].join(' and to ')
  const consumers: Consumer[] = [
    ...[...new Set(peers)].map(Peer => ({ Peer })),
    ...[...new Set(partitions)].map(Partition => ({ Partition })),
  ]
  return { name, peers, partitions, consumers, what: `service ${JSON.stringify(name)} to ${to}` }
}

function listed(what: string, names: readonly string[]): string[] {
  return names.length === 0 ? [] : [`${what} ${JSON.stringify(names.join(','))}`]
}

function includes(list: readonly Consumer[] | undefined, { Peer, Partition }: Consumer): boolean {
  return list?.some(each => (Peer ? each.Peer === Peer : !each.Peer && each.Partition === Partition)) ?? false
}

async function editExports({ client }: AgentCall, edit: (rows: ExportedService[]) => ExportedService[]): Promise<void> {
  await editEntry<{ Services: ExportedService[] }>(client, 'exported-services', await ownPartition(client), entry => ({
    Services: edit(entry.Services ?? []),
  }))
}

async function exportService(call: AgentCall<Flags>): Promise<void> {
  const { name, peers, partitions, consumers, what } = parseFlags(call.flags)
  const editing = editExports(call, rows => {
    const own = rows.flatMap(each => (each.Name === name ? (each.Consumers ?? []) : []))
    return [
      ...rows.filter(each => each.Name !== name),
      { Name: name, Consumers: [...own, ...consumers.filter(each => !includes(own, each))] },
    ]
  })
  await doing(`exporting ${what}`, editing)
  say(call.context, `Successfully exported ${what}`)
  const known = new KnownNames(call.client)
  printNotes(
    call.context,
    [await known.serviceNotes([name]), await known.peeringNotes(peers), await known.partitionNotes(partitions)].flat(),
  )
}

async function unexportService(call: AgentCall<Flags>): Promise<void> {
  const { name, consumers, what } = parseFlags(call.flags)
  const groups = await groupsWithAny(call, consumers)
  const editing = editExports(call, rows => {
    const applying = rows.flatMap(row => (row.Name === '*' || isSameName(row.Name, name) ? (row.Consumers ?? []) : []))
    const group = groups.find(each => applying.some(({ SamenessGroup = '' }) => isSameName(SamenessGroup, each)))
    if (group)
      throw new UserError(
        `it would stay exported to the sameness group ${group}: remove the member or that export with "isthmus config write", or revoke a peer's calls with "isthmus unshare"`,
      )
    const isListed = (service: string) => (each: Consumer) =>
      rows.some(row => isSameName(row.Name, service) && includes(row.Consumers, each))
    if (name !== '*' && consumers.some(isListed('*')))
      throw new UserError(`it would stay exported by "*": unexport that, and export the other services by name`)
    if (!consumers.every(isListed(name))) throw new UserError('there is no such export; "isthmus services exported-services" lists them')
    for (const row of rows) if (isSameName(row.Name, name)) row.Consumers = row.Consumers?.filter(each => !includes(consumers, each)) ?? []
    return rows.filter(row => row.Consumers?.length)
  })
  await doing(`removing the export of ${what}`, editing)
  say(call.context, `Removed the export of ${what}`)
}

/** Returns the sameness groups that have one of the consumers as a member. An agent that does not know the kind has none. */
async function groupsWithAny({ client }: AgentCall, consumers: readonly Consumer[]): Promise<string[]> {
  const groups = await listIfKnown(client, 'sameness-group')
  return groups.filter(({ Members }) => consumers.some(each => includes(Members, each))).map(each => each.Name)
}

function registerList(services: Command, context: CliContext): void {
  const list = agentCommand<{ format: string }>(
    services,
    'exported-services',
    'List the exported services',
    context,
    async ({ client, flags }) => {
      const found = await doing('reading exported services', client.json('GET', '/v1/exported-services'))
      if (checkFormat(flags.format) === 'json') return say(context, JSON.stringify(found, undefined, 4))
      const rows = found.map(({ Service, Consumers: { Peers = [], Partitions = [] } }) => [
        Service,
        Peers.join(', '),
        Partitions.join(', '),
      ])
      say(
        context,
        rows.length === 0 ? 'No exported services found' : table([['Service', 'Consumer Peers', 'Consumer Partitions'], ...rows]),
      )
    },
  )
  withFormat(list)
}
