/**
 * Converts a service instance between the catalog's form and the peering protocol. Exports contain only fields that Consul has. Imports are
 * untrusted: what would crash Consul or be useless to a proxy is an error, and peer and partition are set here, whatever was sent.
 */
import { aggregateStatus, type HealthCheck } from '../../../mesh/catalog/check.ts'
import { isTypical, type CheckServiceNode, type ServiceAddress } from '../../../mesh/catalog/service.ts'
import * as wire from '../../../wire/gen/service.ts'
import { keyedInstancesOf } from '../../../wire/peering/peer-instances.ts'
import { exportedChecks, exportedOutput } from '../../state/catalog/liveness-check.ts'

export type Read<T> = { ok: true; value: T } | { ok: false; message: string }

/** Names and ids become keys of the store, which are at most 1,900 bytes after percent-encoding. */
export const maxNameLength = 256

/** `sharedIds`: node ids that several exported nodes have. */
export function toWire(instance: CheckServiceNode, sharedIds: ReadonlySet<string>): wire.CheckServiceNode {
  const { node, service } = instance
  return wire.CheckServiceNode.fromPartial({
    Node: nodeToWire(instance, sharedIds),
    Service: {
      ID: service.id,
      Service: service.service,
      Tags: service.tags,
      Address: service.address,
      // Leave out meta keys that start with `consul-`, because Consul would refuse the whole service.
      Meta: new Map(Object.entries(service.meta ?? {}).filter(([key]) => !key.startsWith('consul-'))),
      Port: service.port ?? 0,
      Weights: { Passing: service.weights.passing, Warning: service.weights.warning },
      EnableTagOverride: service.enableTagOverride,
      TaggedAddresses: addressesToWire(service.taggedAddresses),
      EnterpriseMeta: {},
      SocketPath: service.socketPath ?? '',
      Locality: localityToWire(service.locality),
    },
    Checks: flatten(exportedChecks(instance), node.node, service.id, service.service),
  })
}

export function nodeToWire({ node }: Pick<CheckServiceNode, 'node'>, sharedIds: ReadonlySet<string>): wire.Node {
  return wire.Node.fromPartial({
    // Of two nodes with the same id, Consul drops the first and its instances. Without an id it keeps both.
    ID: sharedIds.has(node.id) ? '' : node.id,
    Node: node.node,
    Address: node.address,
    Datacenter: node.datacenter,
    TaggedAddresses: mapOf(node.taggedAddresses),
    Meta: mapOf(node.meta),
    Locality: localityToWire(node.locality),
  })
}

export function addressesToWire(addresses: Record<string, ServiceAddress> | undefined): Map<string, wire.ServiceAddress> {
  const entries = Object.entries(addresses ?? {}).filter(([name]) => name !== 'consul-virtual')
  return new Map(entries.map(([name, { address, port }]) => [name, { Address: address, Port: port }]))
}

/** Combines all checks of an instance into one; none if it has none. */
export function flatten(checks: readonly HealthCheck[], node: string, serviceId: string, service: string): wire.HealthCheck[] {
  if (checks.length === 0) return []
  return [
    wire.HealthCheck.fromPartial({
      Node: node,
      CheckID: `${serviceId}:overall-check`,
      Name: 'overall-check',
      Status: aggregateStatus(checks),
      Output: exportedOutput(checks),
      ServiceID: serviceId,
      ServiceName: service,
      EnterpriseMeta: {},
    }),
  ]
}

function mapOf(record: Record<string, string> | null): Map<string, string> {
  return new Map(Object.entries(record ?? {}))
}

function localityToWire(locality: { region?: string; zone?: string } | undefined): { Region: string; Zone: string } | undefined {
  // Newer Consuls refuse a zone without a region. Send neither.
  return locality?.region ? { Region: locality.region, Zone: locality.zone ?? '' } : undefined
}

/** Decodes all instances of a message, or returns the first problem. Of instances with the same node and id the last one counts. */
export function fromWire(nodes: readonly wire.CheckServiceNode[], service: string, peerName: string): Read<CheckServiceNode[]> {
  const byId = new Map<string, CheckServiceNode>()
  for (const each of nodes) {
    const read = instanceFromWire(each, service, peerName)
    if (!read.ok) return read
    byId.set(`${read.value.node.node.toLowerCase()}\0${read.value.service.id}`, read.value)
  }
  return { ok: true, value: [...byId.values()] }
}

function instanceFromWire(instance: wire.CheckServiceNode, name: string, peerName: string): Read<CheckServiceNode> {
  const { Node: node, Service: service, Checks: checks } = instance
  if (!node) return wrong('an instance has no node')
  if (!service) return wrong('an instance has no service')
  const problem = problemOf(node, service, checks, name)
  if (problem !== undefined) return wrong(problem)
  return {
    ok: true,
    value: {
      node: {
        id: node.ID.toLowerCase(),
        node: node.Node,
        address: node.Address,
        datacenter: node.Datacenter,
        peerName,
        taggedAddresses: recordOf(node.TaggedAddresses),
        meta: recordOf(node.Meta),
        ...localityOf(node.Locality),
        createIndex: 0,
        modifyIndex: 0,
      },
      service: serviceFromWire(service, peerName),
      checks: checks.map(check => ({
        node: node.Node,
        checkId: check.CheckID,
        name: check.Name,
        status: check.Status,
        notes: check.Notes,
        output: check.Output,
        serviceId: check.ServiceID,
        serviceName: check.ServiceName,
        serviceTags: check.ServiceID === '' ? [] : service.Tags,
        type: check.Type,
        interval: '',
        timeout: '',
        exposedPort: 0,
        peerName,
        definition: {},
        createIndex: 0,
        modifyIndex: 0,
      })),
    },
  }
}

/** Only the default port of a multi-port service is imported. */
function portOf({ Port, Ports }: wire.NodeService): number {
  return Port || ((Ports.find(each => each.Default) ?? Ports[0])?.Port ?? 0)
}

function serviceFromWire(service: wire.NodeService, peerName: string): CheckServiceNode['service'] {
  const meta = service.Connect?.PeerMeta
  const weights = service.Weights
  const keyedInstances = meta && keyedInstancesOf(service)
  return {
    ...(service.Kind !== '' && { kind: service.Kind }),
    id: service.ID,
    service: service.Service,
    tags: service.Tags,
    address: service.Address,
    ...(service.TaggedAddresses.size > 0 && {
      taggedAddresses: Object.fromEntries(
        Array.from(service.TaggedAddresses, ([name, { Address, Port }]) => [name, { address: Address, port: Port }]),
      ),
    }),
    meta: recordOf(service.Meta),
    port: portOf(service),
    ...(service.SocketPath !== '' && { socketPath: service.SocketPath }),
    weights: weights ? { passing: weights.Passing, warning: weights.Warning } : { passing: 1, warning: 1 },
    enableTagOverride: service.EnableTagOverride,
    // Keep only the proxy's destination. A peer must not supply proxy configuration.
    proxy: {
      ...(service.Proxy && {
        destinationServiceName: service.Proxy.DestinationServiceName,
        destinationServiceId: service.Proxy.DestinationServiceID,
      }),
      mode: '',
      meshGateway: {},
      expose: {},
    },
    connect: meta ? { peerMeta: { sni: meta.SNI, spiffeId: meta.SpiffeID, protocol: meta.Protocol || 'tcp' } } : {},
    ...(keyedInstances && { keyedInstances }),
    peerName,
    ...localityOf(service.Locality),
    createIndex: 0,
    modifyIndex: 0,
  }
}

/** Describes what is wrong with an instance, in Consul's words where Consul refuses it, too. */
function problemOf(node: wire.Node, service: wire.NodeService, checks: wire.HealthCheck[], name: string): string | undefined {
  if (node.Node === '') return 'a node has no name'
  if (service.ID === '') return `an instance on node "${node.Node}" has no service ID`
  if (checks.some(check => check.CheckID === '')) return `a check of service "${service.ID}" has no ID`
  if ([node.Node, service.ID, service.Service].some(text => text.length > maxNameLength)) return `a name is longer than ${maxNameLength}`
  if (node.ID !== '' && !/^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i.test(node.ID)) {
    return register(
      name,
      'failed to register node: failed inserting node: node lookup failed: node lookup by ID failed: index error: UUID (without hyphens) must be even length',
    )
  }
  const reserved = Array.from(service.Meta).find(([key]) => key.startsWith('consul-'))
  if (reserved) {
    const at = `for node ${node.Node} and serviceID ${service.ID}`
    const pair = `Couldn't load metadata pair ('${reserved[0]}', '${reserved[1]}')`
    return register(
      name,
      `failed to register service: failed inserting service: Invalid Service Meta ${at}: ${pair}: Key prefix 'consul-' is reserved for internal use`,
    )
  }
  const stray = checks.find(check => check.Node !== '' && check.Node.toLowerCase() !== node.Node.toLowerCase())
  if (stray) return register(name, `failed to register check: check node "${stray.Node}" does not match node "${node.Node}"`)
  if (service.Service.toLowerCase() !== name.toLowerCase()) return `instance "${service.ID}" is of service "${service.Service}"`
  if (!isTypical(service.Kind) && service.Kind !== 'connect-proxy') return `instance "${service.ID}" is of kind "${service.Kind}"`
  const ports = [portOf(service), ...Array.from(service.TaggedAddresses.values(), each => each.Port)]
  if (ports.some(port => port < 0 || port > 65_535)) return `instance "${service.ID}" has no valid port`
  return undefined
}

/** Adds Consul's error prefix, although its wording is misleading. */
function register(name: string, message: string): string {
  return `did not increment imported services count for service="${name}": ${message}`
}

function wrong(message: string): { ok: false; message: string } {
  return { ok: false, message }
}

function recordOf(map: Map<string, string>): Record<string, string> | null {
  return map.size === 0 ? null : Object.fromEntries(map)
}

function localityOf(locality: { Region: string; Zone: string } | undefined): { locality?: { region: string; zone: string } } {
  return locality && (locality.Region !== '' || locality.Zone !== '') ? { locality: { region: locality.Region, zone: locality.Zone } } : {}
}
