/**
 * Builds the snapshot of a terminating gateway. For each linked service, the gateway gets the resources that a sidecar of that service
 * would get. In place of a local app, it gets an upstream for each subset, with the server names that lead there. Services that its token
 * may not write are left out.
 */
import { hostPort } from '../../../lib/net/address.ts'
import { aggregateStatus } from '../../../mesh/catalog/check.ts'
import { omitsCerts } from '../../../mesh/config/forwarded-certs.ts'
import type { TerminatingLink } from '../../../mesh/config/terminating-entry.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { names, type LinkedService, type Resource, type Self } from '../../../mesh/snapshot/snapshot.ts'
import { destinationSni, externalSni, internalSni } from '../../../mesh/names/sni.ts'
import { destinationOf } from '../../../mesh/plan/transparent.ts'
import { namesLeadingTo, readChain } from '../../state/catalog/entries/chains.ts'
import { linkOf, plainInstances } from '../../state/catalog/entries/linked-services.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import { subsetEndpoints } from '../../state/catalog/endpoints.ts'
import { consumersOf } from './exports.ts'
import { localRoots } from './roots.ts'
import { addSidecar } from './sidecar.ts'
import { SnapshotBuilder, snapshotLimits, type SnapshotContext } from './snapshot-builder.ts'
import { trafficOf } from './traffic.ts'
import { passthroughTargets } from '../../../mesh/routing/exported.ts'

/** If `only` is given, all other linked services are left out. */
export function addTerminatingGateway(gateway: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext, only?: string): void {
  localRoots(builder, context)
  builder.part(part => part.add('self', gateway.service.id, asSidecarOf(gateway.service.service, gateway, part, context).self))
  const linked = only === undefined ? builder.part(part => candidates(gateway, part, context)) : [only]
  for (const name of linked) builder.part(part => addLinked(name, gateway, part, context))
}

/** Returns the service names that the gateway's config entry may link. */
function candidates(gateway: CheckServiceNode, builder: SnapshotBuilder, { tables }: SnapshotContext): string[] {
  const listed = builder.read(tables.configEntry('terminating-gateway', gateway.service.service))?.services?.map(({ name }) => name) ?? []
  const destinations = () =>
    builder
      .read(tables.configEntries('service-defaults'))
      .filter(destinationOf)
      .map(each => each.name)
  const all = listed.includes('*') ? [...listed, ...destinations(), ...builder.read(tables.services()).keys()] : listed
  return [...new Set(all.map(nameKey))].slice(0, snapshotLimits.maxUpstreams)
}

/** Returns the gateway's link to the service `name`, with the spelling that callers expect in the certificate. */
export function linkedBy(
  gateway: CheckServiceNode,
  name: string,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): { link: TerminatingLink; service: string } | undefined {
  // The set of linked services does not depend on what the token may read.
  const tables = context.unfiltered ?? context.tables
  const entry = builder.read(tables.configEntry('terminating-gateway', gateway.service.service))
  const link =
    entry &&
    linkOf(
      entry,
      name,
      () => builder.read(tables.instances(name)),
      () => builder.read(tables.configEntry('service-defaults', name)),
    )
  return link && { link, service: nameOwner(builder.read(tables.connectInstances(name))).spelling ?? name }
}

function addLinked(name: string, gateway: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): void {
  const found = linkedBy(gateway, name, builder, context)
  if (found === undefined || (context.mayWrite && !builder.read(context.mayWrite(found.service)))) return
  const { service, link } = found
  const { self, others } = asSidecarOf(service, gateway, builder, context)
  for (const { kind, name: each, value } of others) builder.add(kind, each, value!)
  const { caFile, certFile, keyFile, sni } = link
  builder.add('linked', service, {
    self,
    jwtProviders: others.filter(({ kind }) => kind === 'jwt-provider').map(each => each.name),
    serverNames: addSubsets(self, link, gateway, builder, context),
    ...(caFile && { tls: { caFile, certFile, keyFile, sni } }),
  })
}

/** Builds the resources that a sidecar of `service` would get if it had the gateway's registration. */
function asSidecarOf(
  service: string,
  gateway: CheckServiceNode,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): { self: Self; others: Resource[] } {
  const proxy = { ...gateway.service.proxy, destinationServiceName: service, upstreams: [] }
  const sidecar = new SnapshotBuilder()
  addSidecar({ ...gateway, service: { ...gateway.service, proxy } }, sidecar, context)
  const resources = builder.read(sidecar.finish())
  const { app: _, ...self } = resources.find(each => each.kind === 'self')!.value!
  // The gateway drains only in maintenance mode. If a service has no healthy instance, draining would not help, because the other gateways
  // have none either.
  const draining = aggregateStatus(gateway.checks) === 'maintenance'
  const defaults = builder.read(context.tables.configEntry('service-defaults', service))
  return {
    self: { ...self, kind: 'terminating-gateway', expose: [], exposedChecks: undefined, draining, omitsCerts: omitsCerts(defaults, true) },
    others: resources.filter(each => each.kind !== 'self'),
  }
}

function addSubsets(
  { service, protocol, spiffeId, datacenter, trustDomain }: Self,
  link: TerminatingLink,
  gateway: CheckServiceNode,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): LinkedService['serverNames'] {
  const { tables } = context
  const resolver = builder.read(tables.configEntry('service-resolver', service))
  const client = builder.read(tables.configEntry('service-defaults', gateway.service.service))
  const upstream = { destinationType: 'service', destinationName: service, meshGateway: {} }
  const traffic = {
    ...trafficOf({ upstream, client, resolver, peered: false, locality: undefined }),
    ...(link.disableAutoHostRewrite && { keepsHost: true }),
  }
  const instances = plainInstances(builder.read(tables.instances(service)))
  const upstreamOf = (subset: string) => (subset === '' ? service : names.target(service, subset))
  const own = internalSni(service, datacenter, trustDomain, tables.partitionName)
  const serverNames = new Map<string, string>()
  const defaults = builder.read(tables.configEntry('service-defaults', service))
  const { addresses = [], port = 0 } = destinationOf(defaults) ?? {}
  const outside = addresses.map(address => ({ id: address, address, port, weight: 1, healthy: true }))
  for (const endpoint of outside) {
    const [name, sni] = [upstreamOf(hostPort(endpoint.address, port)), destinationSni(endpoint.address, own)]
    builder.add('endpoints', name, { endpoints: [endpoint] })
    builder.add('upstream', name, { service, peer: '', protocol, sni, spiffeIds: [spiffeId], endpoints: name, ...traffic })
    serverNames.set(sni, name)
  }
  // When a Destination is called by name, its addresses serve as the instances.
  if (outside.length > 0 && instances.length === 0) builder.add('endpoints', service, { endpoints: outside })
  for (const subset of ['', ...Object.keys(resolver?.subsets ?? {})]) {
    const [name, sni] = [upstreamOf(subset), subset === '' ? own : `${subset}.${own}`]
    builder.add('endpoints', name, subsetEndpoints(instances, resolver?.subsets?.[subset || (resolver.defaultSubset ?? '')] ?? {}))
    builder.add('upstream', name, { service, peer: '', protocol, sni, spiffeIds: [spiffeId], endpoints: name, ...traffic })
    serverNames.set(sni, name)
  }
  const external = defaults?.externalSni
  // Ignore an external SNI inside the trust domain, because it could be the server name of another service.
  if (external && !external.toLowerCase().endsWith(trustDomain)) serverNames.set(external, service)
  for (const [sni, subset] of exportedNames(service, builder, context)) serverNames.set(sni, upstreamOf(subset))
  return [...serverNames].map(([name, to]) => ({ name: name.toLowerCase(), upstream: to }))
}

/** The server names of peers that a mesh gateway passes through to the service, each with its subset. */
function exportedNames(service: string, builder: SnapshotBuilder, context: SnapshotContext): [string, string][] {
  const { tables, datacenter } = context
  const { trustDomain } = context.ca
  if (!builder.read(tables.configEntry('exported-services', tables.partitionName))) return []
  return [...new Set([service, ...builder.read(namesLeadingTo(tables, service))])].flatMap(name => {
    const compiled = builder.read(readChain(tables, { service: name, datacenter, trustDomain }))
    const target = compiled.ok ? passthroughTargets(compiled.chain).find(each => isSameName(each.service, service)) : undefined
    if (target === undefined) return []
    return consumersOf(name, builder, context).map((peer): [string, string] => [
      externalSni(name, peer, trustDomain, tables.partitionName),
      target.serviceSubset ?? '',
    ])
  })
}
