/**
 * Collects what this agent knows about one call for the `why` command (mesh/explain): the snapshots of the proxies on its path, compiled as
 * the proxies do, with the registrations, entries and peers they came from. Read-only.
 */
import { liftCommand } from '../../../mesh/access/revocation-text.ts'
import { ownFormerTerms, revokedText } from '../../../mesh/revocation/revocation.ts'
import { shareCall } from '../../../mesh/access/revoked-shares.ts'
import { WrittenAccess } from '../../../mesh/access/written-access.ts'
import { storedEntriesOf } from '../../state/catalog/entries/changed-tables.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import { adviceOf, advised } from '../../../lib/text/advice.ts'
import { encode } from '../../../lib/shape.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import { serviceOfMember } from '../../../mesh/sharing/share-members.ts'
import type { ConfigEntryKind } from '../../../mesh/config/config-entry.ts'
import { ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { isSuspended, resumeAdvice, suspensionText } from '../../../mesh/sharing/suspension.ts'
import { expiryText, renewalAdvice, reshareAdvice } from '../../../mesh/sharing/shares.ts'
import type { IntentionsEntry } from '../../../mesh/explain/entry-with-source.ts'
import type { Freshness } from '../../../mesh/peering/freshness.ts'
import { importDecision } from '../../../mesh/authorization/imports.ts'
import { quotasText, termsText } from '../../../mesh/sharing/terms.ts'
import type { Peering } from '../../../mesh/peering/peering.ts'
import { compile, resourceKey, type GatewayPlan, type Plan, type Resources, type SidecarPlan } from '../../../mesh/plan/plan.ts'
import { consumersIn, partitionConsumersIn, servedElsewhereMeta, isExportedToPeer } from '../../../mesh/routing/exported.ts'
import { isEdgeKind } from '../../../mesh/snapshot/edge-listener.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import { type CheckServiceNode, leadsToService, NodeService, type Upstream } from '../../../mesh/catalog/service.ts'
import type { Endpoint, Intentions, Resource } from '../../../mesh/snapshot/snapshot.ts'
import type { CalledSidecar } from '../../../mesh/explain/why-intentions.ts'
import type { LinkFacts } from '../../../mesh/explain/why-linked.ts'
import { noAppCheck, type ServiceName } from '../../../mesh/explain/why-report.ts'
import type { ImportedFacts } from '../../../mesh/explain/why-target.ts'
import type { CallerFacts, PartitionFacts, PeerFacts, WhyScene } from '../../../mesh/explain/why-scene.ts'
import type { Question } from '../../../mesh/explain/why.ts'
import { JwtVerifier } from '../../../wire/jwt/jwt-verifier.ts'
import { readChain } from '../../state/catalog/entries/chains.ts'
import { isTerminating, linkOf } from '../../state/catalog/entries/linked-services.ts'
import { isDownAtPeer } from '../../state/catalog/imports/down-at-peer.ts'
import { servingInstances } from '../../state/catalog/liveness-check.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import { addEdgeGateway } from './edge-gateway.ts'
import { hostService, isHostOfUp, isManaged } from '../../../mesh/catalog/single-host.ts'
import { podCheck } from '../../../mesh/catalog/kubernetes.ts'
import { instanceName, isDown, servingStatus, wanEndpoints } from '../../state/catalog/endpoints.ts'
import { consumersOf } from './exports.ts'
import { addGatewayFor } from './gateway.ts'
import { SnapshotBuilder, type SnapshotContext, type SnapshotTables } from './snapshot-builder.ts'
import { hostWideOf } from './host-wide-names.ts'
import { addSidecar, clientOnlyInstance } from './sidecar.ts'
import { addTerminatingGateway } from './terminating-gateway.ts'
import { certificatesOf, edgeFacts } from './why-edge.ts'
import { relativeTo } from '../../../mesh/config/entry-partition.ts'
import { Node } from '../../../mesh/catalog/node.ts'
import type { CompiledChain } from '../../../mesh/routing/discovery-chain-compiler.ts'
import type { DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { exportedChain } from '../../state/catalog/partition-exports.ts'
import { addChain } from './chains.ts'
import { clusterOf } from './place.ts'
import { upstreamIn } from './traffic.ts'
import { hasExpired, isStrictDenial } from '../../../mesh/sharing/share-state.ts'
import { CalledName, calledSources } from '../../../mesh/authorization/called-name.ts'
import { type Caller, EffectiveAccess, originKey, sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import { names } from '../../../mesh/snapshot/resource-names.ts'
import { asWritten, groupOf } from '../../../mesh/sharing/group-expansion.ts'

/** Live peering state, which the stored records lack. */
export interface PeeringFacts {
  read(name: string): { value: Peering | undefined }
  freshness(peer: string, service: string): Freshness
}

/** Returns the tables of another partition, if the reader may see everything that a report shows of that partition. */
export type Entering = (partition: string) => SnapshotTables | undefined

export function whyScene(question: Question, context: SnapshotContext, peerings: PeeringFacts, enter?: Entering): WhyScene {
  const { source, origin, located } = question
  const isLocal = source.peer === '' && !source.partition
  const caller = !isLocal
    ? undefined
    : origin
      ? gatewayOf(source.service, context)
      : callerOf(question, located?.mesh ? { ...context, names: [located.mesh.key] } : context)
  return { ...sceneOf(context, peerings, enter), caller }
}

function sceneOf(context: SnapshotContext, peerings: PeeringFacts, enter?: Entering): WhyScene {
  const { tables, datacenter, ca } = context
  const { trustDomain } = ca
  return {
    nowMs: Date.now(),
    datacenter,
    trustDomain,
    partition: tables.partitionName,
    opensPorts:
      tables.gateways().value.some(each => isHostOfUp(each.node.meta)) ||
      tables.instances(hostService).value.some(each => isManaged(each.service)),
    indexOf: (kind, name) => indexOf(context, kind, name),
    intentionsEntry: service => intentionsEntry(context, service),
    groupOf: source => groupOfSource(context, source),
    calledName: name => new CalledName(calledSources(each => tables.configEntry('service-intentions', each).value, name)),
    endedShare: (service, caller) => endedShare(context, service, caller),
    chain: (service, localCaller) => readChain(tables, { service, datacenter, trustDomain, localCaller }).value,
    caller: undefined,
    peer: name => peerFacts(name, context, peerings),
    imported: (service, peer) => importedFacts(service, peer, context, peerings),
    importDecision: (caller, { service, peer }) => importDecision(storedImportsOf(peer, tables), caller, service, peer),
    terms: (service, peer, caller) => termsText(tables.peering(peer).value?.terms, service, caller),
    quotas: (service, peer, caller) => quotasText(tables.peering(peer).value?.terms, service, caller),
    consumers: service => consumersOf(service, new SnapshotBuilder(), context),
    unknownConsumers: service =>
      consumersIn(tables.configEntry('exported-services', tables.partitionName).value, service).filter(
        peer => tables.peering(peer).value === undefined,
      ),
    partitionConsumers: service => partitionConsumersIn(tables.configEntry('exported-services', tables.partitionName).value, service),
    exportedPlan: service => exportedPlan(service, context),
    foreign(partition) {
      const inside = enter?.(partition)
      return { ...partitionFacts(partition, context), inside: inside && sceneOf({ ...context, tables: inside }, noPeerings) }
    },
    calledSidecar: service => judgeOf(service, context),
    links: service => linksOf(service, context),
    gateway: (service, peer) => meshGatewayOf(service, peer, context),
    health: (service, peer, endpoint) => healthOf(service, peer, endpoint, context),
    certificates: pems => certificatesOf(pems),
  }
}

/** Callers of one partition never reach the peers of another. */
const noPeerings: PeeringFacts = {
  read: () => ({ value: undefined }),
  freshness(peer) {
    throw new Error(`the peering ${peer} belongs to another partition`)
  },
}

function partitionFacts(partition: string, context: SnapshotContext): Omit<PartitionFacts, 'inside'> {
  const foreign = context.tables.foreign(partition)
  const isExported = (service: string) => foreign.exports(service).value
  return {
    isExported,
    chain: service =>
      chainOrProblem(
        service,
        isExported(service) ? foreign.read(each => exportedChain(each, service, clusterOf(context))).value : undefined,
      ),
    instances: service => servingInstances(foreign.connectInstances(service).value),
    hasGateway: () => wanEndpoints(foreign.gateways().value).endpoints.some(each => each.healthy),
  }
}

function chainOrProblem(service: string, chain: DiscoveryChain | undefined): CompiledChain {
  return chain ? { ok: true, chain } : { ok: false, problem: `the config entries of ${service} do not form a valid discovery chain` }
}

/** Compiles the plan of a synthetic sidecar whose only upstream is the service's discovery chain, in the form that other partitions get. */
function exportedPlan(service: string, context: SnapshotContext): ReturnType<WhyScene['exportedPlan']> {
  const chain = exportedChain(context.tables, service, clusterOf(context)).value
  const proxy = NodeService.parse({ id: 'caller', service: 'caller' })
  const upstream = { destinationType: 'service', destinationName: service, meshGateway: {} }
  const gather: typeof addSidecar = (instance, builder) => {
    addSidecar(instance, builder, context)
    if (chain) addChain(chain, undefined, { upstream, proxy, client: undefined, locality: undefined }, builder, context)
  }
  const { plan } = compiled({ node: Node.parse({ node: context.node }), service: proxy, checks: [] }, gather, context)
  return { chain: chainOrProblem(service, chain), plan: plan as SidecarPlan }
}

/**
 * The question with names in their registered spelling, which identities and resources use. If the destination names no partition, and the
 * caller's upstreams of that name all lead to one other partition, that partition is assumed.
 */
export function asRegistered(question: Question, context: SnapshotContext): Question {
  if (question.origin) return question
  const { source, request } = question
  const isLocal = source.peer === '' && !source.partition
  const upstreams = isLocal ? sidecarsOf(source.service, context).flatMap(each => upstreamsOf(each, context)) : []
  const { destination: asked } = question
  const namesakes = upstreams.filter(each => isUpstreamTo({ ...each, destinationPartition: undefined }, asked))
  const [only, ...more] = new Set(namesakes.map(each => each.destinationPartition))
  const destination = relativeTo(
    only && more.length === 0 && !asked.partition && !question.isByName ? { ...asked, partition: only } : asked,
    context.tables.partitionName,
  )
  const registered = (name: string) => nameOwner(context.tables.connectInstances(name).value).spelling ?? name
  const caller = isLocal ? { ...source, service: registered(source.service) } : source
  const dialled = upstreams.find(each => isUpstreamTo(each, destination))?.destinationName
  const service = dialled ?? (destination.peer === '' && !destination.partition ? registered(destination.service) : destination.service)
  return { ...question, source: caller, destination: { ...destination, service }, request }
}

function indexOf({ tables }: SnapshotContext, kind: ConfigEntryKind, name: string): number | undefined {
  return tables.configEntry(kind, name).value?.modifyIndex
}

/** The intentions as the API shows them. */
function intentionsEntry({ tables }: SnapshotContext, service: string): IntentionsEntry | undefined {
  const entry = asWritten(tables.configEntry('service-intentions', service).value)
  return entry && (encode(ServiceIntentions, entry) as IntentionsEntry)
}

function groupOfSource({ tables }: SnapshotContext, { name, peer = '', destination }: Intentions['sources'][number]) {
  const { sources = [] } = tables.configEntry('service-intentions', destination).value ?? {}
  const found = sources.find(each => each.name === name && originKey(each) === peer)
  const group = found && groupOf(found)
  if (!group || !isStrictDenial(found)) return group ? { group } : undefined
  const isRevokedHere = sources.some(each => !groupOf(each) && each.name === '*' && originKey(each) === peer && isStrictDenial(each))
  return { group, revokedIn: isRevokedHere ? destination : '*' }
}

function endedShare({ tables, datacenter }: SnapshotContext, service: string, caller: Caller): ReturnType<WhyScene['endedShare']> {
  const intentions = (name: string) => tables.configEntry('service-intentions', name).value
  // A member (an instance called by its own name) uses its service's intentions.
  const called = serviceOfMember({ resolver: name => tables.configEntry('service-resolver', name).value }, service) ?? service
  const { source } = new EffectiveAccess({ intentions, protocol: name => tables.protocol(name).value }).of(caller, called)
  const stored = source && sourcesFrom(intentions(source.destination), caller).find(each => each.name === source.name)!
  if (stored && hasExpired(stored)) {
    const entry = intentions(source.destination)!
    return { text: expiryText(entry, stored), next: adviceOf(renewalAdvice(entry, stored, Date.now())) }
  }
  const suspension = tables.suspensions().value.find(each => each.peer === caller.peer)
  if (!source && isSuspended(suspension, service)) return { text: suspensionText(suspension), next: resumeAdvice(suspension) }
  const revocations = tables.revocations().value
  const call = [called, service].map(name => shareCall(name, caller)).find(each => revocations.closing(each))
  if (!call) return undefined
  const [revocation, { peer }] = [revocations.closing(call)!, caller]
  const text = `the call was ${revokedText(revocation)}`
  const written = new WrittenAccess(storedEntriesOf(tables, datacenter))
  const isExported = () => isExportedToPeer(written.entries.get('exported-services', tables.partitionName), service, peer!)
  if (!peer || (written.allows(call) && isExported() && !ownFormerTerms(revocation, call)))
    return {
      text,
      next: advised`to let the intentions decide again: ${liftCommand(revocation.service === nameKey(service) && called !== service ? revocation : call, tables.partitionName)}`,
    }
  const members = called === service ? [] : ['--members', service]
  return {
    text,
    next: reshareAdvice(called, { name: caller.name, peer }, revocation, {
      isHttp: isHttpLike(tables.protocol(called).value),
      flags: members,
    }),
  }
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
  // `compile` returns a plan, because the snapshot that was just built has a `self` resource.
  return { plan: compile(byKey)!, resources }
}

function callerOf({ source: { service }, destination, isByName, isEnvoy }: Question, context: SnapshotContext): WhyScene['caller'] {
  const { tables } = context
  const instances = tables.instances(service).value.length
  const sidecars = sidecarsOf(service, context)
  if (isByName && sidecars.length === 0) sidecars.push(clientOnlyInstance(service, new SnapshotBuilder(), context))
  const proxies = sidecars.length > 0 ? sidecars : edgeGatewaysOf(service, context)
  const at = (proxy: CheckServiceNode) => upstreamAt(proxy, destination, context)
  // Prefer a sidecar that has the upstream.
  // A sidecar still makes calls while its pod is not ready or its app is down, which the alias check reports.
  const isUp = (each: CheckServiceNode) =>
    !isDown(servingStatus({ ...each, checks: each.checks.filter(({ checkId, type }) => checkId !== podCheck.checkId && type !== 'alias') }))
  const withIt = proxies.filter(each => at(each) !== undefined)
  const proxy = withIt.find(isUp) ?? withIt[0] ?? proxies.find(isUp) ?? proxies[0]
  if (proxy === undefined) return { missing: instances === 0 ? 'service' : 'sidecar' }
  const upstream = at(proxy)
  const ofProxy = { ...context, isEnvoy: isEnvoy?.(proxy.node.node, proxy.service.id) }
  const own =
    upstream !== undefined || hostWideOf(proxy)?.isCaptured ? (compiled(proxy, addSidecar, ofProxy).plan as SidecarPlan) : undefined
  const isDialled = upstream !== undefined || own?.names.has(names.of(destination).toLowerCase())
  const plan = isDialled ? own : compiled(withUpstream(proxy, destination), addSidecar, ofProxy).plan
  const { id, modifyIndex } = proxy.service
  const facts: Omit<CallerFacts, 'plan'> = {
    instances,
    proxies: proxies.map(each => each.service.id),
    proxyId: id,
    node: proxy.node.node,
    isDown: !isUp(proxy),
    index: modifyIndex,
    upstream,
    dialled: upstreamsOf(proxy, context)
      .filter(leadsToService)
      .map(each => ({ service: each.destinationName, peer: each.destinationPeer ?? '', partition: each.destinationPartition })),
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
    node: gateway.node.node,
    isDown: isDown(servingStatus(gateway)),
    index: gateway.service.modifyIndex,
    upstream: undefined,
    dialled: [],
    plan,
    edge: edgeFacts(plan, context),
  }
}

/** Returns the ingress or API gateways of this name, each presented as the sidecar of a service with that name. */
function edgeGatewaysOf(name: string, { tables }: SnapshotContext): CheckServiceNode[] {
  const gateways = tables.instances(name).value.filter(({ service }) => isEdgeKind(service.kind))
  return gateways.map(({ service, ...rest }) => ({
    ...rest,
    service: { ...service, proxy: { ...service.proxy, destinationServiceName: service.service } },
  }))
}

function upstreamsOf({ service }: CheckServiceNode, { tables }: SnapshotContext): Upstream[] {
  return (service.proxy.upstreams ?? []).map(each => upstreamIn(each, tables.partitionName))
}

function upstreamAt(proxy: CheckServiceNode, destination: Question['destination'], context: SnapshotContext): number | undefined {
  const at = upstreamsOf(proxy, context).findIndex(each => isUpstreamTo(each, destination))
  return at === -1 ? undefined : at
}

function isUpstreamTo(upstream: Upstream, { service, peer, partition }: ServiceName): boolean {
  return (
    leadsToService(upstream) &&
    isSameName(upstream.destinationName, service) &&
    (upstream.destinationPeer ?? '') === peer &&
    upstream.destinationPartition === partition
  )
}

/** The instance as if it were registered with the upstream. */
function withUpstream(instance: CheckServiceNode, { service, peer, partition }: Question['destination']): CheckServiceNode {
  const { proxy } = instance.service
  const upstream: Upstream = {
    destinationType: 'service',
    destinationName: service,
    destinationPartition: partition,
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
  const intentions = resources.find(({ kind, name }) => kind === 'intentions' && !name.startsWith(names.called('')))!.value as Intentions
  const tokens = new JwtVerifier((plan as SidecarPlan).jwtProviders)
  return { plan: plan as SidecarPlan, intentions, tokens: request => tokens.explain(request) }
}

function withLinked(service: string): typeof addSidecar {
  return (gateway, builder, context) => addTerminatingGateway(gateway, builder, context, service)
}

function linksOf(service: string, context: SnapshotContext): LinkFacts[] {
  const { tables } = context
  const entries = tables.configEntries('terminating-gateway').value.filter(entry =>
    linkOf(
      entry,
      service,
      () => tables.instances(service).value,
      () => tables.configEntry('service-defaults', service).value,
    ),
  )
  return entries.map(({ name, modifyIndex }) => {
    const instance = tables.instances(name).value.find(isTerminating)
    return { gateway: name, index: modifyIndex, plan: instance && (compiled(instance, withLinked(service), context).plan as SidecarPlan) }
  })
}

function meshGatewayOf(service: string, peer: string, context: SnapshotContext): ReturnType<WhyScene['gateway']> {
  const all = context.tables.gateways().value
  const serving = all.find(each => !isDown(servingStatus(each)))
  if (serving === undefined) return all.length === 0 ? 'missing' : 'down'
  const { plan } = compiled(serving, (...inputs) => addGatewayFor(service, peer, ...inputs), context)
  return { proxyId: serving.service.id, plan: plan as GatewayPlan }
}

function peerFacts(name: string, { tables }: SnapshotContext, peerings: PeeringFacts): PeerFacts | undefined {
  const { value } = peerings.read(name)
  if (value === undefined) return undefined
  const { state, remote, modifyIndex, streamStatus, ways, hold } = value
  const bundle = tables.trustBundle(name).value
  return {
    state,
    index: modifyIndex,
    datacenter: remote.datacenter,
    ways,
    hold,
    guest: tables.peering(name).value?.guest,
    freshness: streamStatus.freshness ?? peerings.freshness(name, ''),
    exports: streamStatus.importedServices ?? [],
    bundle: bundle && { trustDomain: bundle.trustDomain, exportedPartition: bundle.exportedPartition, pems: bundle.rootPems },
  }
}

function importedFacts(service: string, peer: string, { tables }: SnapshotContext, peerings: PeeringFacts): ImportedFacts | undefined {
  const instances = tables.instances(service, peer).value
  const proxies = tables.connectInstances(service, peer).value
  if (instances.length === 0 && proxies.length === 0) return undefined
  const isServedElsewhere = proxies.some(each => each.service.meta?.[servedElsewhereMeta])
  const health = { ...servingInstances(instances), isServedElsewhere, isDown: isDownAtPeer(instances, proxies) }
  return { instances: instances.length, ...health, freshness: peerings.freshness(peer, service) }
}

/** Describes the checks that determine an endpoint's health. */
function healthOf(service: string, peer: string, endpoint: Endpoint, { tables }: SnapshotContext): string {
  const known = [...tables.connectInstances(service, peer).value, ...tables.gateways().value, ...tables.instances(service, peer).value]
  const instance = known.find(each => endpoint.id.startsWith(`${instanceName(each)}@`))
  if (instance === undefined) return ''
  const bad = instance.checks.filter(({ status }) => status !== 'passing')
  const named = bad.map(({ checkId, status, output }) => `${checkId} is ${status}${output === '' ? '' : ` (${firstLine(output)})`}`)
  if (named.length > 0) return named.join(', ')
  const { kind, proxy } = instance.service
  if (peer !== '' || kind === 'mesh-gateway' || instance.checks.some(each => each.checkId === podCheck.checkId)) return 'passing'
  const isApp = (each: CheckServiceNode) =>
    isTerminating(instance) ||
    (each.node.node === instance.node.node && each.service.id === (proxy.destinationServiceId || instance.service.id))
  return tables.instances(service).value.some(each => isApp(each) && each.checks.some(check => check.serviceId)) ? 'passing' : noAppCheck
}

const maxOutput = 120

function firstLine(output: string): string {
  return output.split('\n')[0]!.slice(0, maxOutput)
}
