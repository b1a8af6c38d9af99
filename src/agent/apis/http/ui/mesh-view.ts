/**
 * The graph of the mesh, built from registered upstreams, exports and measured calls. A peer or partition appears as two nodes, a caller
 * and an upstream. For a large mesh, the view holds only the highest-ranked nodes or the neighbourhood of a search, so its size is bounded.
 */
import { compareText } from '../../../../lib/collections/order.ts'
import type { ServiceName } from '../../../../mesh/explain/why-report.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import type { CallRate, MeshEdge, MeshNode, MeshView } from '../../../../wire/views/ui-views.ts'
import { mayReadImported } from '../../../state/catalog/tables/visible-tables.ts'
import { flowsOf } from './flows.ts'
import { readRegistrations } from './registrations.ts'
import { callRate, inboundRate, readTraffic } from './usage-views.ts'
import type { ViewCall } from './view.ts'
import { membershipOf } from '../../../state/catalog/entries/changed-tables.ts'
import { isOwnName } from '../../../../mesh/routing/own-name.ts'

export const meshLimits = { nodes: 40, edges: 120, neighbours: 4 } as const

type Node = MeshNode & { neighbours: Set<Node> }

const problemWeights = { warning: 30, critical: 60 } as const
const idle: CallRate = { calls: 0, errors: 0 }
const local = (service: string): ServiceName => ({ service, peer: '' })

/** The full graph, limited to what the caller may read. */
class MeshGraph {
  readonly nodes = new Map<string, Node>()
  readonly edges = new Map<string, MeshEdge>()
  readonly #caller: ViewCall['caller']

  constructor(caller: ViewCall['caller']) {
    this.#caller = caller
  }

  node({ service, peer, partition }: ServiceName, side: 'caller' | 'upstream' = 'upstream'): Node | undefined {
    const [kind, name] = peer
      ? (['peer', peer] as const)
      : partition
        ? (['partition', partition] as const)
        : (['service', service] as const)
    const id = kind === 'service' ? `service ${nameKey(name)}` : `${kind} ${name} ${side}`
    if (this.nodes.has(id) || name === '' || name === '*') return this.nodes.get(id)
    const caller = this.#caller
    if (caller.overlooks || (kind === 'service' ? caller.may('service', 'read', name) : mayReadImported(caller.authorizer)))
      this.nodes.set(id, { id, kind, name, ...idle, hidden: 0, neighbours: new Set() })
    return this.nodes.get(id)
  }

  link(source: ServiceName, destination: ServiceName, rate = idle): void {
    // Do not add a peer whose only link is to a service that the caller may not read.
    if (destination.peer === '' && !destination.partition && !this.node(destination)) return
    const from = this.node(source, 'caller')
    const to = from && this.node(destination)
    if (!to || from === to) return
    from.neighbours.add(to)
    to.neighbours.add(from)
    const key = `${from.id}\0${to.id}`
    if (!this.edges.has(key)) this.edges.set(key, { from: from.id, to: to.id, ...idle })
    for (const sum of [this.edges.get(key)!, ...[from, to].filter(each => each.kind !== 'service')]) {
      sum.calls += rate.calls
      sum.errors += rate.errors
    }
  }
}

export async function meshView(call: ViewCall): Promise<MeshView> {
  const graph = await readGraph(call)
  const kept = select([...graph.nodes.values()], call.query.get('name').trim().toLowerCase())
  const edges = [...graph.edges.values()]
    .filter(({ from, to }) => kept.has(graph.nodes.get(from)!) && kept.has(graph.nodes.get(to)!))
    .sort((a, b) => magnitude(b) - magnitude(a))
    .slice(0, meshLimits.edges)
    .sort((a, b) => compareText(a.from, b.from) || compareText(a.to, b.to))
  const nodes = [...kept].map(({ neighbours, ...node }) => {
    const drawn = new Set(edges.flatMap(({ from, to }) => (from === node.id ? to : to === node.id ? from : [])))
    return { ...node, hidden: neighbours.size - drawn.size }
  })
  const services = [...graph.nodes.values()].filter(each => each.kind === 'service').length
  return { nodes: nodes.sort((a, b) => compareText(a.id, b.id)), edges, services }
}

/**
 * Cached graphs, shared by all searches. The key is the `problems` list of a traffic summary, which is specific to one reporting round and
 * one authorizer.
 */
const graphs = new WeakMap<object, { registered: object; graph: MeshGraph }>()

async function readGraph(call: ViewCall): Promise<MeshGraph> {
  const { agent, unfiltered, caller } = call
  const { services, peers, problems } = await readTraffic(call)
  const registered = readRegistrations(unfiltered).value
  const known = graphs.get(problems)
  if (known?.registered === registered) return known.graph
  const graph = new MeshGraph(caller)
  graphs.set(problems, { registered, graph })
  for (const [service, upstream] of registered.upstreams.values()) graph.link(local(service), upstream)
  for (const { name, consumers } of agent.tables.configEntry('exported-services', unfiltered.partitionName).value?.services ?? [])
    for (const { peer = '', partition } of consumers)
      if (!isOwnName(peer, agent.config.datacenter, membershipOf(unfiltered))) graph.link({ service: '', peer, partition }, local(name))
  for (const each of services.filter(({ kind }) => kind === 'sidecar'))
    Object.assign(graph.node(local(each.service)) ?? {}, inboundRate(each))
  for (const { source, target, rates, denied = 0 } of flowsOf(services))
    graph.link(source, target, callRate({ ...rates, errors: rates.errors + denied }))
  for (const { peer } of peers) if (!graph.nodes.has(`peer ${peer} caller`)) graph.node({ service: '', peer })
  for (const { service, peer, severity, text } of problems) {
    for (const id of service ? [`service ${nameKey(service)}`] : [`peer ${peer} caller`, `peer ${peer} upstream`]) {
      const node = graph.nodes.get(id)
      if (node) node.problem ??= { severity, text }
    }
  }
  return graph
}

/** Ranks a call rate by order of magnitude, so that the graph does not change with each traffic report. */
function magnitude({ calls, errors }: CallRate): number {
  return Math.ceil(Math.log10(1 + calls)) + (errors > 0 ? 10 : 0)
}

function select(all: readonly Node[], search: string): Set<Node> {
  const weight = (node: Node) =>
    (node.kind === 'service' ? 0 : 20) + (node.problem ? problemWeights[node.problem.severity] : 0) + magnitude(node)
  const ranked = (nodes: Iterable<Node>) =>
    [...nodes].sort((a, b) => weight(b) - weight(a) || b.neighbours.size - a.neighbours.size || compareText(a.id, b.id))
  const exact = all.filter(({ name }) => nameKey(name) === search)
  const matches = ranked(exact.length > 0 ? exact : all.filter(({ name }) => nameKey(name).includes(search)))
  // List peers and other non-service nodes first, so that many services with problems cannot push them all out of the view.
  const seeds = [...matches.filter(each => each.kind !== 'service').slice(0, meshLimits.neighbours), ...matches.slice(0, meshLimits.nodes)]
  const most = exact.length > 0 ? meshLimits.nodes : meshLimits.neighbours
  const wanted = new Set([...exact, ...seeds.flatMap(seed => [seed, ...ranked(seed.neighbours).slice(0, most)])])
  return new Set([...wanted].slice(0, meshLimits.nodes))
}
