/**
 * Finds the real (not virtual) addresses that a transparent proxy routes into the mesh: the addresses of a `Destination`, reached through
 * its terminating gateways, and the instances of a service that is `DialedDirectly`. A sidecar gets only the list of `host:port` keys, and
 * subscribes to a key as it does to a service name.
 */
import { isIPv6, SocketAddress } from 'node:net'
import { hostPort } from '../../../lib/net/address.ts'
import type { ServiceDefaults } from '../../../mesh/config/config-entry.ts'
import { names, type Endpoint } from '../../../mesh/snapshot/snapshot.ts'
import { lanAddress, type CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { destinationSni, internalSni } from '../../../mesh/names/sni.ts'
import { serviceId } from '../../../mesh/names/spiffe.ts'
import { destinationOf, hasVerifiedAddress, isDialedDirectly } from '../../../mesh/plan/transparent.ts'
import { isTerminating, linkOf } from '../../state/catalog/entries/linked-services.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import { isDown, lanEndpoints, servingStatus } from '../../state/catalog/endpoints.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { trafficOf } from './traffic.ts'

export interface CapturedAddress {
  service: string
  /** The address as written in the Destination. Absent for an instance. */
  external?: string
}

const withSettings = new WeakMap<readonly ServiceDefaults[], ServiceDefaults[]>()

export function capturedAddresses(builder: SnapshotBuilder, { tables }: SnapshotContext): Map<string, CapturedAddress> {
  const all = builder.read(tables.configEntries('service-defaults'))
  if (!withSettings.has(all))
    withSettings.set(
      all,
      all.filter(each => isDialedDirectly(each) || destinationOf(each)),
    )
  const entries = withSettings.get(all)!
  const direct = isDialedDirectly(builder.read(tables.configEntry('proxy-defaults', 'global')))
    ? builder.read(tables.virtualIpOwners()).flatMap(({ service, peer }) => (peer === '' ? service : []))
    : entries.filter(isDialedDirectly).map(each => each.name)
  const captured = new Map<string, CapturedAddress>()
  const claims = direct.flatMap(service =>
    builder
      .read(tables.connectInstances(service))
      .filter(each => !isTerminating(each) && hasVerifiedAddress(each))
      .map(each => ({ service, key: addressOfApp(each), isDown: isDown(servingStatus(each)), since: each.service.createIndex })),
  )
  // If several instances have the same address, a healthy one wins over a failed one, whose address may have been reassigned. Among equals,
  // the oldest wins.
  claims.sort((a, b) => Number(b.isDown) - Number(a.isDown) || b.since - a.since)
  for (const { key, service } of claims) captured.set(key, { service })
  // If several entries have the same address, the oldest entry wins.
  for (const entry of entries.toSorted((a, b) => b.createIndex - a.createIndex)) {
    const { addresses = [], port = 0 } = destinationOf(entry) ?? {}
    // Capture the address even while no gateway runs: the connection must fail rather than bypass the intentions.
    if (
      !builder.read(tables.configEntries('terminating-gateway')).some(each =>
        linkOf(
          each,
          entry.name,
          () => [],
          () => entry,
        ),
      )
    )
      continue
    for (const external of addresses) captured.set(keyOf(external, port), { service: entry.name, external })
  }
  return captured
}

/** Adds the upstream for a captured address, and returns its name. */
export function addCaptured(
  key: string,
  { service, external }: CapturedAddress,
  caller: string,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): string {
  const { tables, datacenter, ca } = context
  const { spelling = service, instances } = nameOwner(builder.read(tables.connectInstances(service)))
  const sni = internalSni(spelling, datacenter, ca.trustDomain, tables.partitionName)
  const { endpoints } = lanEndpoints(instances.filter(each => (external ? isTerminating(each) : addressOfApp(each) === key)))
  const direct = {
    id: key,
    service: spelling,
    partition: tables.partitionName,
    sni: external ? destinationSni(external, sni) : sni,
    protocol: builder.read(tables.protocol(service)),
    // Mark all instances as healthy, because the members of a database cluster dial each other before they pass their checks.
    endpoints: external ? endpoints : endpoints.map(each => Object.assign({}, each, { healthy: true })),
  }
  return addDirectUpstream(direct, caller, builder, context)
}

interface DirectTarget {
  /** Distinguishes the upstreams of one service. */
  id: string
  service: string
  partition: string
  sni: string
  protocol: string
  endpoints: Endpoint[]
}

/** Adds an upstream with fixed endpoints, and returns its name. Routes and failover do not apply, because the app has chosen the address. */
export function addDirectUpstream(
  { id, service, partition, sni, protocol, endpoints }: DirectTarget,
  caller: string,
  builder: SnapshotBuilder,
  { tables, datacenter, ca }: SnapshotContext,
): string {
  const name = names.target(service, id)
  const isLocal = partition === tables.partitionName
  const upstream = {
    destinationType: 'service',
    destinationName: service,
    meshGateway: {},
    ...(!isLocal && { destinationPartition: partition }),
  }
  const client = builder.read(tables.configEntry('service-defaults', caller))
  const resolver = isLocal ? builder.read(tables.configEntry('service-resolver', service)) : undefined
  builder.add('endpoints', name, { endpoints })
  builder.add('upstream', name, {
    ...(resolver?.requestTimeoutMs ? { requestTimeoutMs: Math.max(0, resolver.requestTimeoutMs) } : {}),
    service,
    peer: '',
    ...(!isLocal && { partition }),
    protocol,
    sni,
    spiffeIds: [serviceId(ca.trustDomain, datacenter, service, partition)],
    endpoints: name,
    ...trafficOf({ upstream, client, resolver, peered: false, locality: undefined }),
  })
  return name
}

function addressOfApp(sidecar: CheckServiceNode): string {
  return keyOf(lanAddress(sidecar).address, sidecar.service.proxy.localServicePort ?? 0)
}

function keyOf(host: string, port: number): string {
  return hostPort(isIPv6(host) ? new SocketAddress({ family: 'ipv6', address: host }).address : host.toLowerCase(), port)
}
