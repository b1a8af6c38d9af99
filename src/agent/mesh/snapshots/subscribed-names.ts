/** Adds the names that a sidecar has subscribed to: each with its upstream, or with the reason why it has none. The called sidecar applies the intentions. */
import { isIP } from 'node:net'
import { hostOf } from '../../../mesh/plan/mesh-names.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import { names, type NameResource, type UpstreamName } from '../../../mesh/snapshot/snapshot.ts'
import { nameKey, shown } from '../../../mesh/names/service-name.ts'
import { leadsToService, type CheckServiceNode, type Upstream } from '../../../mesh/catalog/service.ts'
import { captureSettings } from '../../../mesh/plan/transparent.ts'
import { membersOfGroup } from '../../../mesh/config/sameness-group.ts'
import { addressOfName } from '../../state/catalog/member-addresses.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import { callableNames } from './callable-names.ts'
import { addCaptured, capturedAddresses } from './captured-addresses.ts'
import { endedShare } from './consent.ts'
import { derivedAddress, ownerOfAddress, unknownAddressText } from './derived-addresses.ts'
import { addPodAddress, addServicePort, clusterAddresses } from './pod-calls.ts'
import { snapshotLimits, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'

type AddUpstream = (upstream: Upstream, builder: SnapshotBuilder) => void

/** A subscribed name that is also among the registration's upstreams (`listed`) keeps that upstream's settings. */
export function addSubscribedNames(
  instance: CheckServiceNode,
  listed: readonly Upstream[],
  add: AddUpstream,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  const { kind, proxy } = instance.service
  if (kind !== 'connect-proxy') return
  const { tables } = context
  const subscribed = [...(context.names ?? [])]
  const caller = proxy.destinationServiceName ?? ''
  const isTransparent = builder.part(part => {
    const global = part.read(tables.configEntry('proxy-defaults', 'global'))
    return captureSettings(proxy, part.read(tables.configEntry('service-defaults', caller)), global).transparent !== undefined
  })
  const captured =
    isTransparent || subscribed.includes(names.captured) ? builder.part(part => capturedAddresses(part, context)) : new Map<string, never>()
  const { ports, podRanges, captured: ofCluster } = builder.part(part => clusterAddresses(instance, isTransparent, part, context))
  if (captured.size + ports.size + podRanges.length > 0)
    builder.add(
      'captured',
      caller,
      captured.size === 0 ? ofCluster : { ...ofCluster, addresses: [...captured.keys(), ...ofCluster.addresses] },
    )
  const listedByName = new Map(listed.filter(leadsToService).map(each => [nameKey(resourceName(each)), each]))
  const resolve = (key: string, part: SnapshotBuilder): NameResource => {
    const podCaller = { instance, resolve: (name: string) => resolve(name, part), builder: part, context }
    const [port, real] = [ports.get(key), captured.get(key)]
    if (port) return addServicePort(key, port, podCaller)
    const ofPod = podRanges.length > 0 ? addPodAddress(key, podCaller) : undefined
    if (real && !ofPod?.upstream) return { upstream: addCaptured(key, real, caller, part, context) }
    if (ofPod) return ofPod
    const name: UpstreamName | undefined = isIP(key) === 0 ? names.parse(key) : ownerOfAddress(key, part, context)
    if (name === undefined) return refused('unknown', unknownAddressText(key))
    const given = listedByName.get(nameKey(names.of(name)))
    const address = name.partition === undefined ? part.read(addressOfName(tables, name.service, name.peer)) : undefined
    const refusal = refusalOf(name, address !== undefined, part, context)
    const ended = refusal?.refusal && name.peer !== '' && endedShare(instance.service, name.service, name.peer, part, context)
    if (ended) return refused('unexported', `${refusal.refusal!.text}: ${ended.shareEnd}`)
    if (refusal) return refusal
    const upstream = given ?? upstreamTo(name, part, context)
    add(upstream, part)
    const added = resourceName(upstream)
    if (part.get('upstream', added) ?? part.get('chain', added))
      return { upstream: added, address: address ?? derivedAddress(name, part, context) }
    const cause = name.peer ? 'the trust bundle of the peer is missing or was refused' : 'it redirects to a service that is not imported'
    return refused('unavailable', `${shown(name)} cannot be reached: ${cause}`)
  }
  builder.namedParts(
    subscribed.filter(key => !names.isReserved(key)),
    (key, part) => part.add('name', key, resolve(key, part)),
  )
  if (!isTransparent || !subscribed.includes(names.allCallable)) return
  const callable = [
    ...builder.part(part => callableNames(caller, part, context)),
    ...[...captured.keys()].slice(0, snapshotLimits.maxUpstreams),
  ]
  const byAddress = callable.flatMap(key => {
    const { address = key, upstream } = builder.part(part => resolve(key, part))
    return upstream ? [[address, upstream] as const] : []
  })
  builder.add('name', names.allCallable, { byAddress: Object.fromEntries(byAddress) })
}

/** Says why a name leads to no service; undefined if it leads to one. */
export function refusalOf(
  name: UpstreamName,
  hasAddress: boolean,
  builder: SnapshotBuilder,
  { tables }: Pick<SnapshotContext, 'tables'>,
): NameResource | undefined {
  const { service, peer, partition } = name
  if (partition !== undefined) {
    const isExported = partition !== tables.partitionName && builder.read(tables.foreign(partition).exports(service))
    return isExported ? undefined : refused('unexported', `the partition ${partition} does not export ${service} to this partition`)
  }
  if (peer !== '') {
    const peering = builder.read(tables.peering(peer))
    if (peering === undefined) return refused('unknown', `this cluster has no peer named ${peer}`)
    if (hasEnded(peering)) return refused('unexported', `the peering with ${peer} was terminated`)
  }
  if (hasAddress || builder.read(tables.connectInstances(service, peer)).length > 0) return undefined
  const hasInstances = builder.read(tables.instances(service, peer)).length > 0
  if (peer !== '') return hasInstances ? undefined : refused('unexported', `the peer ${peer} does not export ${service} to this cluster`)
  if (isInDefaultGroup(service, builder, { tables })) return undefined
  if (hasInstances) return refused('unavailable', `${service} is registered without a sidecar`)
  const exporter = builder.read(tables.peerings()).find(each => builder.read(tables.virtualIp(service, each.name)))
  const hint = exporter ? ` (that of the peer ${exporter.name} is ${hostOf({ service, peer: exporter.name })})` : ''
  return refused('unknown', `this cluster has no service named ${service}, or the token may not read it${hint}`)
}

/** True if a member of the default sameness group exports the service, which then needs no local registration to have a name. */
function isInDefaultGroup(service: string, builder: SnapshotBuilder, { tables }: Pick<SnapshotContext, 'tables'>): boolean {
  return membersOfGroup(builder.read(tables.defaultGroup()), tables.partitionName).some(({ peer, partition }) =>
    peer ? builder.read(tables.virtualIp(service, peer)) : partition && builder.read(tables.foreign(partition).exports(service)),
  )
}

function refused(reason: string, text: string): NameResource {
  return { refusal: { reason, text } }
}

function upstreamTo({ service, peer, partition }: UpstreamName, builder: SnapshotBuilder, { tables }: SnapshotContext): Upstream {
  const spelling = peer === '' && !partition ? nameOwner(builder.read(tables.connectInstances(service))).spelling : undefined
  return {
    destinationType: 'service',
    destinationName: spelling ?? service,
    destinationPeer: peer,
    destinationPartition: partition,
    meshGateway: {},
  }
}

function resourceName({ destinationName: service, destinationPeer: peer = '', destinationPartition }: Upstream): string {
  return names.of({ service, peer, partition: destinationPartition || undefined })
}
