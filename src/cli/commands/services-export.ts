/** `isthmus services export`: adds consumers of a service to the exported-services entry, which has the name of its partition. `exported-services` lists them. */
import type { Command } from 'commander'
import type { AgentClient } from '../../api-client/client.ts'
import { doing } from '../../api-client/errors.ts'
import { UserError } from '../../lib/user-error.ts'
import { agentCommand, checkFormat, commaSeparated, say, table, withFormat } from '../command.ts'
import type { CliContext } from '../context.ts'
import { KnownNames, printNotes } from '../known-names.ts'
import { ownPartition } from '../own-partition.ts'

interface Consumer {
  Peer?: string
  Partition?: string
}

interface ExportedEntry {
  Name: string
  Services?: { Name: string; Consumers?: Consumer[] }[]
  ModifyIndex?: number
}

interface Flags {
  name?: string
  consumerPeers?: string[]
  consumerPartitions?: string[]
}

export function registerExport(services: Command, context: CliContext): void {
  registerList(services, context)
  agentCommand<Flags>(services, 'export', 'Export a service to peers or to other partitions', context, async ({ client, flags }) => {
    const { name, consumerPeers: peers = [] } = flags
    const partitions = (flags.consumerPartitions ?? []).map(each => each.toLowerCase())
    if (!name) throw new UserError('Missing the required -name flag')
    if (peers.length + partitions.length === 0) throw new UserError('Missing the required -consumer-peers or -consumer-partitions flag')
    const to = [...listed('cluster peers', peers), ...listed('partitions', partitions)].join(' and to ')
    const consumers = [...[...new Set(peers)].map(Peer => ({ Peer })), ...[...new Set(partitions)].map(Partition => ({ Partition }))]
    await doing(`exporting service ${JSON.stringify(name)} to ${to}`, exportService(client, name, consumers))
    say(context, `Successfully exported service ${JSON.stringify(name)} to ${to}`)
    const known = new KnownNames(client)
    const notes = [await known.serviceNotes([name]), await known.peeringNotes(peers), await known.partitionNotes(partitions)]
    printNotes(context, notes.flat())
  })
    .option('--name <name>', 'name of the service')
    .option('--consumer-peers <peers>', 'names of the peerings: a,b', commaSeparated)
    .option('--consumer-partitions <names>', 'names of other partitions of this cluster: a,b', commaSeparated)
}

function listed(what: string, names: readonly string[]): string[] {
  return names.length === 0 ? [] : [`${what} ${JSON.stringify(names.join(','))}`]
}

/** Uses compare-and-set, because others may write the entry at the same time. */
async function exportService(client: AgentClient, name: string, consumers: readonly Consumer[]): Promise<void> {
  const [stored] = await client.json<ExportedEntry[]>('GET', '/v1/config/exported-services')
  const entry = stored ?? { Name: await ownPartition(client) }
  const others = (entry.Services ?? []).filter(each => each.Name !== name)
  const own = (entry.Services ?? []).find(each => each.Name === name)?.Consumers ?? []
  const added = consumers.filter(({ Peer, Partition }) => !own.some(each => (Peer ? each.Peer === Peer : each.Partition === Partition)))
  const body = { Kind: 'exported-services', Name: entry.Name, Services: [...others, { Name: name, Consumers: [...own, ...added] }] }
  const written = await client.json<boolean>('PUT', '/v1/config', { query: { cas: entry.ModifyIndex ?? 0 }, body })
  if (!written) throw new UserError('config entry was changed while attempting to update; run the command again')
}

function registerList(services: Command, context: CliContext): void {
  const list = agentCommand<{ format: string }>(
    services,
    'exported-services',
    'List the exported services',
    context,
    async ({ client, flags }) => {
      type Row = { Service: string; Consumers: { Peers?: string[]; Partitions?: string[] } }
      const found = await doing('reading exported services', client.json<Row[]>('GET', '/v1/exported-services'))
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
