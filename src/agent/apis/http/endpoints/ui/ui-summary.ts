/**
 * Summaries of services and nodes for a UI: instances are combined by service name, with the checks of their sidecars. Services imported from
 * a peer are listed under the name of the peer.
 */
import { encode } from '../../../../../lib/shape.ts'
import { compareText } from '../../../../../lib/collections/order.ts'
import { forEachInSlices } from '../../../../../lib/time/slices.ts'
import { HealthCheck } from '../../../../../mesh/catalog/check.ts'
import type { Node } from '../../../../../mesh/catalog/node.ts'
import type { CheckServiceNode, NodeService } from '../../../../../mesh/catalog/service.ts'
import type { ServiceSummary } from '../../../../../wire/api/catalog.ts'
import type { ReadTables } from '../../../../state/catalog/tables/visible-tables.ts'
import { encodeService } from '../../encoding.ts'
import type { ReadSet } from '../../../../state/catalog/tables/read-set.ts'
import { tagless } from '../kv/txn.ts'

export interface Summary {
  kind: string
  name: string
  datacenter: string
  peer: string
  tags: string[]
  nodes: Set<string>
  externalSources: string[]
  instances: number
  transparentProxy: boolean
  connectNative: boolean
  connectedWithProxy: boolean
  connectedWithGateway: boolean
  addresses: string[]
  /** Check statuses by node and check ID, so that a node's check counts once. */
  checks: Map<string, string>
}

/** Metadata key for services that an integration registered, such as Kubernetes or Nomad. */
const externalSource = 'external-source'

/** All instances of this cluster, or of one peer. */
export function instancesOf(tables: ReadTables, peer: string, reads: ReadSet): CheckServiceNode[] {
  const names =
    peer === '' ? [...reads.read(tables.services()).keys()] : reads.read(tables.importedServices(peer)).map(each => each.service)
  return names.flatMap(name => reads.read(tables.instances(name, peer)))
}

export function peersOf(tables: ReadTables, reads: ReadSet): string[] {
  return reads.read(tables.peerings()).map(peering => peering.name)
}

export function emptySummary(name: string, peer = ''): Summary {
  return {
    kind: '',
    name,
    datacenter: '',
    peer,
    tags: [],
    nodes: new Set(),
    externalSources: [],
    instances: 0,
    transparentProxy: false,
    connectNative: false,
    connectedWithProxy: false,
    connectedWithGateway: false,
    addresses: [],
    checks: new Map(),
  }
}

/** One summary for each service name and peer. */
export async function summarise(instances: readonly CheckServiceNode[]): Promise<Summary[]> {
  const summaries = new Map<string, Summary>()
  await forEachInSlices(instances, instance => addInstance(summaries, instance))
  return inOrder(summaries)
}

/** The summary of a service; empty without instances. */
export function summaryOf(name: string, tables: ReadTables, reads: ReadSet): Summary {
  const summaries = new Map<string, Summary>()
  for (const instance of reads.read(tables.instances(name))) addInstance(summaries, instance)
  return inOrder(summaries)[0] ?? emptySummary(name)
}

function addInstance(summaries: Map<string, Summary>, instance: CheckServiceNode): void {
  const of = (name: string, peer: string): Summary => {
    const key = `${name}\0${peer}`
    let summary = summaries.get(key)
    if (!summary) summaries.set(key, (summary = emptySummary(name, peer)))
    return summary
  }
  const { node, service } = instance
  const summary = of(service.service, service.peerName)
  summary.kind = service.kind ?? ''
  summary.datacenter = node.datacenter
  summary.instances += 1
  summary.connectNative ||= service.connect.native === true
  summary.nodes.add(node.node)
  addTo(summary.tags, service.tags)
  const source = service.meta?.[externalSource]
  if (source) addTo(summary.externalSources, [source])
  addChecks(summary, instance)
  if (service.kind !== 'connect-proxy' || !service.proxy.destinationServiceName) return
  const behind = of(service.proxy.destinationServiceName, service.peerName)
  behind.connectedWithProxy = true
  behind.transparentProxy ||= service.proxy.mode === 'transparent'
  addChecks(behind, instance)
}

function inOrder(summaries: Map<string, Summary>): Summary[] {
  return [...summaries.values()]
    .filter(summary => summary.instances > 0)
    .sort((a, b) => compareText(a.name, b.name) || compareText(a.peer, b.peer))
}

function addTo(list: string[], values: readonly string[]): void {
  for (const value of values) if (!list.includes(value)) list.push(value)
}

function addChecks(summary: Summary, { node, checks }: CheckServiceNode): void {
  for (const check of checks) summary.checks.set(`${node.node}\0${check.checkId}`, check.status)
}

/** The `listing` form also tells whether a service has proxies or gateways. */
export function encodeSummary(summary: Summary, form: 'listing' | 'plain'): ServiceSummary {
  const count = (status: string) => [...summary.checks.values()].filter(each => each === status).length
  const orNull = (list: string[]) => (list.length === 0 ? null : [...list].sort(compareText))
  return {
    ...(summary.kind === '' ? {} : { Kind: summary.kind }),
    Name: summary.name,
    Datacenter: summary.datacenter,
    Tags: orNull(summary.tags),
    Nodes: orNull([...summary.nodes]),
    ExternalSources: orNull(summary.externalSources),
    InstanceCount: summary.instances,
    ChecksPassing: count('passing'),
    ChecksWarning: count('warning'),
    ChecksCritical: count('critical'),
    GatewayConfig: summary.addresses.length === 0 ? {} : { Addresses: summary.addresses },
    TransparentProxy: summary.transparentProxy,
    ConnectNative: summary.connectNative,
    ...(summary.peer === '' ? {} : { PeerName: summary.peer }),
    ...(form === 'listing' ? { ConnectedWithProxy: summary.connectedWithProxy, ConnectedWithGateway: summary.connectedWithGateway } : {}),
  }
}

export interface NodeView {
  node: Node
  services: NodeService[]
  checks: HealthCheck[]
}

export function encodeNodeView({ node, services, checks }: NodeView): unknown {
  return {
    ID: node.id,
    Node: node.node,
    ...(node.peerName ? { PeerName: node.peerName } : {}),
    Address: node.address,
    TaggedAddresses: node.taggedAddresses,
    Meta: node.meta,
    Services: services.map(service => tagless(encodeService(service), 'Tags')),
    Checks: checks.map(check => tagless(encode(HealthCheck, check), 'ServiceTags')),
  }
}

/** The nodes of this cluster with their services and checks, sorted by name. */
export function ownNodes(tables: ReadTables, reads: ReadSet, name?: string): NodeView[] {
  const nodes = name === undefined ? reads.read(tables.nodes()) : [reads.read(tables.node(name)) ?? []].flat()
  return nodes.map(node => ({
    node,
    services: reads.read(tables.nodeServices(node.node))?.services ?? [],
    checks: reads.read(tables.checksOfNode(node.node)),
  }))
}

/** Services imported from a peer, grouped by the nodes that the peer reports. */
export function importedNodes(tables: ReadTables, peer: string, reads: ReadSet): NodeView[] {
  const views = new Map<string, NodeView>()
  for (const { node, service, checks } of instancesOf(tables, peer, reads)) {
    const key = node.node.toLowerCase()
    let view = views.get(key)
    if (!view) views.set(key, (view = { node, services: [], checks: [] }))
    view.services.push(service)
    for (const check of checks) if (!view.checks.some(each => each.checkId === check.checkId)) view.checks.push(check)
  }
  for (const view of views.values()) {
    view.services.sort((a, b) => compareText(a.id, b.id))
    view.checks.sort((a, b) => compareText(a.checkId, b.checkId))
  }
  return [...views.values()].sort((a, b) => compareText(a.node.node, b.node.node))
}
