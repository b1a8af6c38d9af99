/**
 * Collects what this agent knows about one call for mesh/explain: the snapshots of the proxies on its path, compiled as the proxies do,
 * with the registrations, entries and peers they came from. Read-only.
 */
import { encode } from '../../lib/shape.ts'
import type { ConfigEntryKind } from '../../mesh/config/config-entry.ts'
import { ServiceIntentions } from '../../mesh/config/intention-entry.ts'
import type { IntentionsEntry } from '../../mesh/explain/entry-with-source.ts'
import type { Freshness } from '../../mesh/freshness.ts'
import type { Peering } from '../../mesh/peering.ts'
import { compile, resourceKey, type GatewayPlan, type Plan, type Resources, type SidecarPlan } from '../../mesh/plan.ts'
import { consumersIn } from '../../mesh/routing/exported.ts'
import { isEdgeKind } from '../../mesh/edge/listener.ts'
import { isSameName } from '../../mesh/service-name.ts'
import { type CheckServiceNode, leadsToService, type Upstream } from '../../mesh/service.ts'
import type { Endpoint, Intentions, Resource } from '../../mesh/snapshot.ts'
import type { CalledSidecar } from '../../mesh/explain/why-intentions.ts'
import type { LinkFacts } from '../../mesh/explain/why-linked.ts'
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { ImportedFacts } from '../../mesh/explain/why-target.ts'
import type { CallerFacts, PeerFacts, Question, WhyScene } from '../../mesh/explain/why.ts'
import { Tokens } from '../../wire/tokens.ts'
import { readChain } from '../catalog/chains.ts'
import { isTerminating, linkOf } from '../catalog/linked-services.ts'
import { nameOwner } from '../catalog/name-owner.ts'
import { addEdgeGateway } from './edge-gateway.ts'
import { isDown, servingStatus } from './endpoints.ts'
import { consumersOf } from './exports.ts'
import { addGateway } from './gateway.ts'
import { SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { addSidecar } from './sidecar.ts'
import { addTerminatingGateway } from './terminating-gateway.ts'
import { certificatesOf, edgeFacts } from './why-edge.ts'

/** Data that only the peerings have. */
export interface PeeringFacts {
  read(name: string): { value: Peering | undefined }
  freshness(peer: string, service: string): Freshness
}

export function whyScene({ source, destination, origin }: Question, context: SnapshotContext, peerings: PeeringFacts): WhyScene {
  const { tables, datacenter, ca } = context
  const { trustDomain } = ca
  return {
    nowMs: Date.now(),
    datacenter,
    trustDomain,
    indexOf: (kind, name) => indexOf(context, kind, name),
    intentionsEntry: service => intentionsEntry(context, service),
    chain: service => readChain(tables, { service, datacenter, trustDomain }).value,
    caller: source.peer !== '' ? undefined : origin ? gatewayOf(source.service, context) : callerOf(source.service, destination, context),
    peer: name => peerFacts(name, context, peerings),
    imported: (service, peer) => importedFacts(service, peer, context, peerings),
    consumers: service => consumersOf(service, new SnapshotBuilder(), context),
    unknownConsumers: service =>
      consumersIn(tables.configEntry('exported-services', tables.partitionName).value, service).filter(
        peer => tables.peering(peer).value === undefined,
      ),
    calledSidecar: service => judgeOf(service, context),
    links: service => linksOf(service, context),
    gateways: () => gatewaysOf(context),
    health: (service, peer, endpoint) => healthOf(service, peer, endpoint, context),
    certificates: pems => certificatesOf(pems),
  }
}

/** The question with names in their registered spelling, which identities and resources use. */
export function asRegistered(question: Question, context: SnapshotContext): Question {
  if (question.origin) return question
  const { source, destination, request } = question
  const registered = (name: string) => nameOwner(context.tables.connectInstances(name).value).spelling ?? name
  const caller = source.peer === '' ? { ...source, service: registered(source.service) } : source
  const upstreams = source.peer === '' ? sidecarsOf(source.service, context).flatMap(({ service }) => service.proxy.upstreams ?? []) : []
  const dialled = upstreams.find(each => isUpstreamTo(each, destination))?.destinationName
  const service = dialled ?? (destination.peer === '' ? registered(destination.service) : destination.service)
  return { source: caller, destination: { ...destination, service }, request }
}

function indexOf({ tables }: SnapshotContext, kind: ConfigEntryKind, name: string): number | undefined {
  return tables.configEntry(kind, name).value?.modifyIndex
}

/** The intentions as the API shows them. */
function intentionsEntry({ tables }: SnapshotContext, service: string): IntentionsEntry | undefined {
  const entry = tables.configEntry('service-intentions', service).value
  return entry && (encode(ServiceIntentions, entry) as IntentionsEntry)
}

/** The sidecars of a service, those on this node first. */
function sidecarsOf(service: string, { tables, node }: SnapshotContext): CheckServiceNode[] {
  const isHere = (each: CheckServiceNode) => Number(each.node.node === node)
  const all = tables.connectInstances(service).value.filter(each => each.service.kind === 'connect-proxy')
  return all.toSorted((a, b) => isHere(b) - isHere(a))
}

function compiled(instance: CheckServiceNode, gather: typeof addSidecar, context: SnapshotContext): { plan: Plan; resources: Resource[] } {
  const builder = new SnapshotBuilder()
  gather(instance, builder, { ...context, node: instance.node.node })
  const resources = builder.finish().value
  const byKey: Resources = new Map(resources.map(each => [resourceKey(each), each]))
  // `self` exists, because the instance was just built.
  return { plan: compile(byKey)!, resources }
}

function callerOf(service: string, destination: Question['destination'], context: SnapshotContext): WhyScene['caller'] {
  const { tables } = context
  const instances = tables.instances(service).value.length
  const sidecars = sidecarsOf(service, context)
  const proxies = sidecars.length > 0 ? sidecars : edgeGatewaysOf(service, context)
  const at = (proxy: CheckServiceNode) => upstreamAt(proxy, destination)
  // Prefer a sidecar that has the upstream.
  const isUp = (each: CheckServiceNode) => !isDown(servingStatus(each))
  const withIt = proxies.filter(each => at(each) !== undefined)
  const proxy = withIt.find(isUp) ?? withIt[0] ?? proxies.find(isUp) ?? proxies[0]
  if (proxy === undefined) return { missing: instances === 0 ? 'service' : 'sidecar' }
  const upstream = at(proxy)
  const { plan } = compiled(upstream === undefined ? withUpstream(proxy, destination) : proxy, addSidecar, context)
  const { id, modifyIndex } = proxy.service
  const facts: Omit<CallerFacts, 'plan'> = {
    instances,
    proxies: proxies.map(each => each.service.id),
    proxyId: id,
    isDown: !isUp(proxy),
    index: modifyIndex,
    upstream,
    dialled: (proxy.service.proxy.upstreams ?? [])
      .filter(leadsToService)
      .map(each => ({ service: each.destinationName, peer: each.destinationPeer ?? '' })),
  }
  if (sidecars.length > 0) return { ...facts, plan: plan as SidecarPlan }
  return { ...facts, plan: plan as SidecarPlan, edge: edgeFacts(compiled(proxy, addEdgeGateway, context).plan as SidecarPlan, context) }
}

/** An ingress or API gateway with its own plan. */
function gatewayOf(name: string, context: SnapshotContext): WhyScene['caller'] {
  const gateways = edgeGatewaysOf(name, context)
  const gateway = gateways.find(each => !isDown(servingStatus(each))) ?? gateways[0]
  if (gateway === undefined) return { missing: 'gateway' }
  const plan = compiled(gateway, addEdgeGateway, context).plan as SidecarPlan
  return {
    instances: gateways.length,
    proxies: gateways.map(each => each.service.id),
    proxyId: gateway.service.id,
    isDown: isDown(servingStatus(gateway)),
    index: gateway.service.modifyIndex,
    upstream: undefined,
    dialled: [],
    plan,
    edge: edgeFacts(plan, context),
  }
}

/** Each as if it were the sidecar of a service with its name. */
function edgeGatewaysOf(name: string, { tables }: SnapshotContext): CheckServiceNode[] {
  const gateways = tables.instances(name).value.filter(({ service }) => isEdgeKind(service.kind))
  return gateways.map(({ service, ...rest }) => ({
    ...rest,
    service: { ...service, proxy: { ...service.proxy, destinationServiceName: service.service } },
  }))
}

function upstreamAt({ service }: CheckServiceNode, destination: Question['destination']): number | undefined {
  const at = (service.proxy.upstreams ?? []).findIndex(each => isUpstreamTo(each, destination))
  return at === -1 ? undefined : at
}

function isUpstreamTo(upstream: Upstream, { service, peer }: ServiceName): boolean {
  return leadsToService(upstream) && isSameName(upstream.destinationName, service) && (upstream.destinationPeer ?? '') === peer
}

/** The instance as if it were registered with the upstream. */
function withUpstream(instance: CheckServiceNode, { service, peer }: Question['destination']): CheckServiceNode {
  const { proxy } = instance.service
  const upstream: Upstream = {
    destinationType: 'service',
    destinationName: service,
    meshGateway: {},
    ...(peer === '' ? {} : { destinationPeer: peer }),
  }
  const upstreams = [upstream, ...(proxy.upstreams ?? [])]
  return { ...instance, service: { ...instance.service, proxy: { ...proxy, upstreams } } }
}

function judgeOf(service: string, context: SnapshotContext): CalledSidecar | undefined {
  const proxy = sidecarsOf(service, context)[0] ?? context.tables.connectInstances(service).value.find(isTerminating)
  if (proxy === undefined) return undefined
  const { plan: whole, resources } = compiled(proxy, isTerminating(proxy) ? withLinked(service) : addSidecar, context)
  const [linked] = (whole as SidecarPlan).linked.values()
  const plan = linked?.plan ?? whole
  const intentions = resources.find(({ kind }) => kind === 'intentions')!.value as Intentions
  const tokens = new Tokens((plan as SidecarPlan).jwtProviders)
  return { plan: plan as SidecarPlan, intentions, tokens: request => tokens.explain(request) }
}

function withLinked(service: string): typeof addSidecar {
  return (gateway, builder, context) => addTerminatingGateway(gateway, builder, context, service)
}

function linksOf(service: string, context: SnapshotContext): LinkFacts[] {
  const { tables } = context
  const entries = tables
    .configEntries('terminating-gateway')
    .value.filter(entry => linkOf(entry, service, () => tables.instances(service).value))
  return entries.map(({ name, modifyIndex }) => {
    const instance = tables.instances(name).value.find(isTerminating)
    return { gateway: name, index: modifyIndex, plan: instance && (compiled(instance, withLinked(service), context).plan as SidecarPlan) }
  })
}

function gatewaysOf(context: SnapshotContext): { proxyId: string; plan: GatewayPlan }[] {
  return context.tables
    .gateways()
    .value.map(each => ({ proxyId: each.service.id, plan: compiled(each, addGateway, context).plan as GatewayPlan }))
}

function peerFacts(name: string, { tables }: SnapshotContext, peerings: PeeringFacts): PeerFacts | undefined {
  const { value } = peerings.read(name)
  if (value === undefined) return undefined
  const { state, remote, modifyIndex, streamStatus, ways } = value
  const bundle = tables.trustBundle(name).value
  return {
    state,
    index: modifyIndex,
    datacenter: remote.datacenter,
    ways,
    freshness: streamStatus.freshness ?? peerings.freshness(name, ''),
    exports: streamStatus.importedServices ?? [],
    bundle: bundle && { trustDomain: bundle.trustDomain, exportedPartition: bundle.exportedPartition, pems: bundle.rootPems },
  }
}

function importedFacts(service: string, peer: string, { tables }: SnapshotContext, peerings: PeeringFacts): ImportedFacts | undefined {
  const instances = tables.instances(service, peer).value
  if (instances.length === 0 && tables.connectInstances(service, peer).value.length === 0) return undefined
  const healthy = instances.filter(each => !isDown(servingStatus(each))).length
  return { instances: instances.length, healthy, freshness: peerings.freshness(peer, service) }
}

/** The checks that determine an endpoint's health. */
function healthOf(service: string, peer: string, endpoint: Endpoint, { tables }: SnapshotContext): string {
  const known = [...tables.connectInstances(service, peer).value, ...tables.gateways().value, ...tables.instances(service, peer).value]
  const instance = known.find(each => endpoint.id.startsWith(`${each.node.node}/${each.service.id}@`))
  if (instance === undefined) return ''
  const bad = instance.checks.filter(({ status }) => status !== 'passing')
  const named = bad.map(({ checkId, status, output }) => `${checkId} is ${status}${output === '' ? '' : ` (${firstLine(output)})`}`)
  return named.length === 0 ? 'passing' : named.join(', ')
}

const maxOutput = 120

function firstLine(output: string): string {
  return output.split('\n')[0]!.slice(0, maxOutput)
}
