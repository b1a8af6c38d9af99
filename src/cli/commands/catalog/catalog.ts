/** `isthmus catalog`: lists datacenters, nodes and services, also those that a peer exports. */
import type { Command } from 'commander'
import { apiPath } from '../../../api-client/api-path.ts'
import { doing } from '../../../api-client/errors.ts'
import type { ResponseOf } from '../../../wire/api/api.ts'
import { agentCommand, type AgentCall, collectPairs, say, table } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { sayNone } from '../../hidden-records.ts'
import { KnownNames, printNotes } from '../../known-names.ts'

interface NodeFlags {
  detailed?: boolean
  service?: string
  filter?: string
  near?: string
  peer?: string
  nodeMeta?: Record<string, string>
}

export function registerCatalog(program: Command, context: CliContext): void {
  const catalog = program.command('catalog').description('List what is in the catalog')
  agentCommand(catalog, 'datacenters', 'List the datacenters', context, async call => {
    const names = await doing('listing datacenters', call.client.json('GET', '/v1/catalog/datacenters'))
    for (const name of names) say(context, name)
  })
  registerNodes(catalog, context)
  registerServices(catalog, context)
}

function registerNodes(catalog: Command, context: CliContext): void {
  agentCommand<NodeFlags>(catalog, 'nodes', 'List the nodes', context, async call => {
    const { service, filter, detailed, near, peer } = call.flags
    const path = service ? apiPath('/v1/catalog/service/*', service) : '/v1/catalog/nodes'
    const query = {
      filter: [filter, ...metaFilters(call.flags, service ? 'NodeMeta' : 'Meta')].filter(Boolean).join(' and ') || undefined,
      near,
      peer,
    }
    const found = await doing('listing nodes', call.client.json('GET', path, { query }))
    if (found.length === 0) return sayNoMatch(call, 'nodes')
    const nodes = [...new Map(found.map(node => [node.Node, node])).values()].sort((a, b) => (a.Node < b.Node ? -1 : 1))
    const partition = nodes[0]!.Partition === undefined ? [] : [nodes[0]!.Partition]
    const head = ['Node', 'ID', 'Address', ...partition.map(() => 'Partition'), 'DC']
    const brief = nodes.map(node => [node.Node, detailed ? node.ID : node.ID.slice(0, 8), node.Address, ...partition, node.Datacenter])
    if (!detailed) return say(context, table([head, ...brief]))
    const rows = nodes.map((node, i) => [...brief[i]!, pairs(node.TaggedAddresses), pairs('NodeMeta' in node ? node.NodeMeta : node.Meta)])
    return say(context, table([[...head, 'TaggedAddresses', 'Meta'], ...rows]))
  })
    .option('--detailed', 'show full IDs, tagged addresses and metadata')
    .option('--near <node>', 'accepted for Consul compatibility; has no effect')
    .option('--peer <name>', 'the nodes of the services that this peer exports')
    .option('--service <name>', 'only nodes with an instance of this service')
    .option('--node-meta <key=value>', 'only nodes with this metadata; repeatable', collectPairs)
    .option('--filter <expression>', 'only nodes that match this filter expression')
}

function registerServices(catalog: Command, context: CliContext): void {
  agentCommand<{ tags?: boolean; node?: string; peer?: string; nodeMeta?: Record<string, string> }>(
    catalog,
    'services',
    'List the services',
    context,
    async call => {
      const { tags, node, peer } = call.flags
      const query = { filter: metaFilters(call.flags, 'NodeMeta').join(' and ') || undefined, peer }
      const found = node
        ? await doing('listing services', servicesOfNode(call.client.json('GET', apiPath('/v1/catalog/node/*', node), { query: { peer } })))
        : await doing('listing services', call.client.json('GET', '/v1/catalog/services', { query }))
      const names = Object.keys(found).sort()
      if (names.length === 0) return sayNoMatch(call, 'services')
      return say(context, tags ? table(names.map(name => [name, found[name]!.toSorted().join(',')])) : names.join('\n'))
    },
  )
    .option('--tags', 'show the tags as well')
    .option('--peer <name>', 'the services that this peer exports')
    .option('--node <name>', 'only services of this node')
    .option('--node-meta <key=value>', 'only services on nodes with this metadata; repeatable', collectPairs)
}

async function sayNoMatch(call: AgentCall<{ peer?: string }>, what: string): Promise<void> {
  await sayNone(call, `No ${what} match the given query - try expanding your search.`)
  if (call.flags.peer) printNotes(call.context, await new KnownNames(call.client).peeringNotes([call.flags.peer]))
}

async function servicesOfNode(answer: Promise<ResponseOf<'GET', '/v1/catalog/node/*'>>): Promise<Record<string, string[]>> {
  const tags = new Map<string, Set<string>>()
  for (const { Service: name, Tags } of Object.values((await answer)?.Services ?? {})) {
    tags.set(name, new Set([...(tags.get(name) ?? []), ...(Tags ?? [])]))
  }
  return Object.fromEntries([...tags].map(([name, set]) => [name, [...set]]))
}

function metaFilters(flags: { nodeMeta?: Record<string, string> }, field: string): string[] {
  return Object.entries(flags.nodeMeta ?? {}).map(([key, value]) => `${field}[${JSON.stringify(key)}] == ${JSON.stringify(value)}`)
}

function pairs(map: Record<string, string> | null | undefined): string {
  return Object.entries(map ?? {})
    .map(([key, value]) => `${key}=${value}`)
    .sort()
    .join(', ')
}
