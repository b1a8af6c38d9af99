/**
 * Resolves the calls of a pod to Kubernetes Services and to the addresses of other pods. Kubernetes decides which pod and port a call
 * reaches (mesh/catalog/kubernetes.ts); a mesh name, with its routes and failover, is used where it leads to the same endpoints. In another
 * partition, only the ports of exported names are in the mesh.
 */
import { isIP } from 'node:net'
import { causeOf } from '../../../mesh/catalog/check-cause.ts'
import { hostPort, splitHostPort } from '../../../lib/net/address.ts'
import {
  podCheck,
  podMeta,
  podSni,
  targetAt,
  type ClusterPort,
  type PodRanges,
  type PodRecord,
  type PodTarget,
  type RouteEndpoint,
  type ServiceRoute,
} from '../../../mesh/catalog/kubernetes.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { names, outsideMesh, type Backend, type NameResource } from '../../../mesh/snapshot/snapshot.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { internalSni } from '../../../mesh/names/sni.ts'
import type { ForeignTables } from '../../state/catalog/tables/foreign-tables.ts'
import { readTogether, type ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { Reading } from '../../state/catalog/tables/topics.ts'
import { addDirectUpstream } from './captured-addresses.ts'
import { podOf } from './pod-self.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { failsOver } from '../../state/catalog/entries/chains.ts'

export interface ServicePort extends ClusterPort {
  partition: string
  namespace: string
  name: string
}

export interface ClusterAddresses {
  /** Service ports by `host:port`. */
  ports: Map<string, ServicePort>
  podRanges: PodRanges[]
  /** The keys of `ports` and the pod ranges, as the `captured` resource for the sidecar. */
  captured: { addresses: string[]; podRanges?: PodRanges[] }
}

const noAddresses: ClusterAddresses = { ports: new Map(), podRanges: [], captured: { addresses: [] } }
/**
 * Cached addresses, keyed by the tables of a partition, and then by namespace for sidecars that get host names. All transparent sidecars
 * use the key `undefined`.
 */
const sharedAddresses = new WeakMap<object, Map<string | undefined, Reading<ClusterAddresses>>>()

/**
 * Returns the Service addresses and pod ranges that a sidecar routes; empty unless the sidecar is in a pod. Sidecars share the result,
 * because a new Service changes it for all of them at once. Do not modify it.
 */
export function clusterAddresses(
  { service: { meta } }: CheckServiceNode,
  isTransparent: boolean,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): ClusterAddresses {
  if (!meta?.[podMeta.uid]) return noAddresses
  const tables = context.unfiltered ?? context.tables
  const namespace = isTransparent ? undefined : (meta[podMeta.namespace] ?? '')
  const shared = sharedAddresses.get(tables) ?? new Map<string | undefined, Reading<ClusterAddresses>>()
  sharedAddresses.set(tables, shared)
  const known = shared.get(namespace)
  if (known && tables.indexOf(known.topics) !== known.index) shared.clear()
  if (!shared.has(namespace))
    shared.set(
      namespace,
      readTogether(reads => readAddresses(namespace, reads, context)),
    )
  return builder.read(shared.get(namespace)!)
}

/**
 * `own` is the namespace of an app that is not transparently proxied, and so sends DNS names to its sidecar's HTTP proxy. Otherwise it is
 * undefined.
 */
function readAddresses(own: string | undefined, reads: ReadSet, context: SnapshotContext): ClusterAddresses {
  const ports = new Map<string, ServicePort>()
  const podRanges: PodRanges[] = []
  for (const source of partitionsOf(reads, context)) {
    const { partition } = source
    if (own === undefined) podRanges.push(...rangesOf(source, reads))
    for (const { namespace, name, addresses, hosts, ports: all } of reads.read(source.read(tables => tables.clusterIps()))) {
      const hostNames = own === undefined ? [] : namespace === own ? [name, ...hosts] : hosts
      for (const each of all.filter(port => mayCall(port, source, reads, context)))
        for (const host of [...addresses, ...hostNames]) ports.set(hostPort(host, each.port), { ...each, partition, namespace, name })
    }
  }
  return { ports, podRanges, captured: { addresses: [...ports.keys()], ...(podRanges.length > 0 && { podRanges }) } }
}

function rangesOf(source: ForeignTables, builder: ReadSet): PodRanges[] {
  const stored = builder.read(source.read(tables => tables.podRanges()))
  return stored ? [{ networks: stored.networks, ports: stored.ports }] : []
}

export interface PodCaller {
  instance: CheckServiceNode
  /** Adds the upstream of a mesh name. */
  resolve(name: string): NameResource
  builder: SnapshotBuilder
  context: SnapshotContext
}

export function addServicePort(key: string, port: ServicePort, caller: PodCaller): NameResource {
  const { instance, builder, context } = caller
  const source = context.tables.foreign(port.partition)
  const stored = builder.read(source.read(tables => tables.serviceRoute(port.namespace, port.name, port.port)))
  const route = stored ?? (port.instances ? formerRoute : terminatingRoute)(port, source, builder)
  if (!route) return caller.resolve(nameIn(source, port.service, context))
  const groups = new Map<string, RouteEndpoint[]>()
  const byName = new Set(route.whole.filter(service => !route.hasOwnRules || hasRouting(service, source, builder)))
  for (const each of endpointsFor(route, podOf(instance, builder, context.tables))) {
    const target = each.target && mayCall(each.target, source, builder, context) ? each.target : undefined
    const isSingle = !target || (!byName.has(target.service) && (route.affinityMs !== undefined || each.isTerminating))
    const group = isSingle ? hostPort(each.address, each.port) : groupOf(target, byName.has(target.service) ? 0 : each.port)
    groups.set(group, groups.get(group) ?? [])
    groups.get(group)!.push({ ...each, target })
  }
  const backends = [...groups].flatMap(([group, endpoints]): Backend | [] => {
    const [{ address, port: targetPort, target }, weight] = [endpoints[0]!, endpoints.length]
    if (!target) return { plaintext: { address, port: targetPort }, weight }
    const isSingle = group === hostPort(address, targetPort)
    const upstream = byName.has(target.service)
      ? caller.resolve(nameIn(source, target.service, context)).upstream
      : addPods(`${key}/${group}`, isSingle ? 'pod' : 'port', endpoints, source, caller)
    return upstream === undefined ? [] : { upstream, weight }
  })
  if (backends.length === 0)
    return {
      refusal: { reason: 'unavailable', text: `the Service ${port.namespace}/${port.name} has no ready endpoint for port ${port.port}` },
    }
  return { upstream: backends.find(each => each.upstream)?.upstream, backends, affinityMs: route.affinityMs }
}

/** Adds the upstream for a call to a pod's address. Returns undefined unless the key is an IP address with a port. */
export function addPodAddress(key: string, caller: PodCaller): NameResource | undefined {
  const { builder, context } = caller
  const { host: address = '', port = 0 } = splitHostPort(key) ?? {}
  if (isIP(address) === 0) return undefined
  for (const source of partitionsOf(builder, context)) {
    const pod = builder.read(source.read(tables => tables.pod(address)))
    const target = pod && targetAt(pod, port)
    if (target && mayCall(target, source, builder, context))
      return { upstream: addPods(key, 'pod', [{ address, port, target }], source, caller) }
  }
  return { refusal: { reason: outsideMesh, text: `${key} is not a port of a pod in the mesh` } }
}

function partitionsOf(builder: ReadSet, { tables }: SnapshotContext): ForeignTables[] {
  const others = builder.read(tables.foreign(defaultPartition).read(each => each.partitions()))
  return [defaultPartition, ...others.map(each => each.name)].map(name => tables.foreign(name))
}

function mayCall(
  { service, isFurther }: Pick<PodTarget, 'service' | 'isFurther'>,
  source: ForeignTables,
  builder: ReadSet,
  { tables }: SnapshotContext,
): boolean {
  return source.partition === tables.partitionName || (!isFurther && builder.read(source.exports(service)))
}

function nameIn({ partition }: ForeignTables, service: string, { tables }: SnapshotContext): string {
  return partition === tables.partitionName ? names.upstream(service, '') : names.inPartition(service, partition)
}

/** The endpoints of a group share one upstream, so they must agree in identity, server name and protocol. */
function groupOf({ service, isFurther }: PodTarget, port: number): string {
  return port === 0 ? service : `${service}:${port}${isFurther ? '-tcp' : ''}`
}

/** True if config entries configure routing for the service. Such routing overrides the Kubernetes Service's choice of endpoint. */
function hasRouting(service: string, source: ForeignTables, builder: SnapshotBuilder): boolean {
  const { redirect, defaultSubset, loadBalancer } = builder.read(source.configEntry('service-resolver', service)) ?? {}
  const entries = (['service-router', 'service-splitter'] as const).map(kind => builder.read(source.configEntry(kind, service)))
  return (
    [redirect, defaultSubset, loadBalancer, ...entries].some(Boolean) || builder.read(source.read(tables => failsOver(tables, service)))
  )
}

/** Selects endpoints like kube-proxy: topology hints apply only if every endpoint has them, and some match the caller. */
function endpointsFor({ endpoints, isNodeLocal }: ServiceRoute, caller: PodRecord | undefined): RouteEndpoint[] {
  if (isNodeLocal) return endpoints.filter(each => each.host === caller?.host)
  const hinted = (field: 'forNodes' | 'forZones', place = '') =>
    endpoints.every(each => each[field]) ? endpoints.filter(each => each[field]!.includes(place)) : []
  return [hinted('forNodes', caller?.host), hinted('forZones', caller?.zone)].find(each => each.length > 0) ?? endpoints
}

/**
 * Returns a route to the terminating pods of a mesh name that has no healthy instance. The controller stores the same route, but follows
 * EndpointSlices, while health checks follow pods. Without this route, calls would fail between those two writes.
 */
function terminatingRoute({ service }: ServicePort, source: ForeignTables, builder: SnapshotBuilder): ServiceRoute | undefined {
  const endpoints: RouteEndpoint[] = []
  const instances = builder.read(source.connectInstances(service))
  if (instances.some(({ checks }) => checks.every(each => each.status === 'passing'))) return undefined
  for (const { checks } of instances) {
    const address = checks.find(each => each.checkId === podCheck.checkId && causeOf(each)?.kind === 'pod-serving')?.notes
    const pod = address ? builder.read(source.read(tables => tables.pod(address))) : undefined
    const port = pod?.names.find(each => each.service === service)?.port
    if (pod && port) endpoints.push({ address: pod.address, port, target: targetAt(pod, port), isTerminating: true })
  }
  return endpoints.length > 0 ? { endpoints, whole: [service], hasOwnRules: true } : undefined
}

/** Builds a route from a Service record of data format 5, until the controller has replaced that record. */
function formerRoute({ service, instances = [] }: ServicePort, source: ForeignTables, builder: SnapshotBuilder): ServiceRoute {
  const selected =
    instances.length === 0 ? [] : builder.read(source.connectInstances(service)).filter(each => instances.includes(each.node.address))
  const endpoints = selected.map(({ node, service: sidecar }) => ({
    address: node.address,
    port: 0,
    target: { service, sidecarPort: sidecar.port! },
  }))
  return { endpoints, whole: [] }
}

function addPods(id: string, kind: 'pod' | 'port', pods: readonly RouteEndpoint[], source: ForeignTables, caller: PodCaller): string {
  const { instance, builder, context } = caller
  const { port, target } = pods[0]!
  const { service, isFurther } = target!
  const sni = internalSni(service, context.datacenter, context.ca.trustDomain, source.partition)
  const endpoints = pods.map(({ address, target: each }) => ({
    id: hostPort(address, each!.sidecarPort),
    address,
    port: each!.sidecarPort,
    weight: 1,
    healthy: true,
  }))
  const direct = {
    id,
    service,
    partition: source.partition,
    sni: port === 0 ? sni : podSni(port, kind, sni),
    protocol: isFurther ? 'tcp' : builder.read(source.protocol(service)),
    endpoints,
  }
  return addDirectUpstream(direct, instance.service.proxy.destinationServiceName ?? '', builder, context)
}
