/**
 * Services as registered with an agent (ServiceDefinition) and as instances in the catalog (NodeService), with the proxy settings that both
 * contain.
 */
import * as z from 'zod'
import { withMeta } from '../../lib/shape.ts'
import type { KeyedInstances } from './keyed-instances.ts'
import { CheckDefinition, HealthCheck } from './check.ts'
import { struct } from '../config/entry-members.ts'
import { Locality, Node } from './node.ts'
import { AccessLogs, Expose, MeshGatewayMode, numberOf, TransparentProxy } from '../config/proxy-settings.ts'

export const ServiceAddress = z.object({ address: z.string().default(''), port: z.number().int().default(0) })
export type ServiceAddress = z.infer<typeof ServiceAddress>

export const Weights = z.object({ passing: z.number().int().default(1), warning: z.number().int().default(1) })

const opaque = z.record(z.string(), z.unknown())

export const Upstream = z.object({
  destinationType: z.string().default('service'),
  /** Absent if the destination is in the proxy's own partition. */
  destinationPartition: z.string().optional(),
  destinationNamespace: z.string().optional(),
  destinationPeer: z.string().optional(),
  destinationName: z.string().default(''),
  datacenter: z.string().optional(),
  localBindAddress: z.string().optional(),
  localBindPort: z.number().int().optional(),
  localBindSocketPath: z.string().optional(),
  localBindSocketMode: z.string().optional(),
  config: opaque.optional(),
  meshGateway: MeshGatewayMode.default({}),
})
export type Upstream = z.infer<typeof Upstream>

export const ProxyConfig = z.object({
  destinationServiceName: z.string().optional(),
  destinationServiceId: z.string().optional(),
  localServiceAddress: z.string().optional(),
  localServicePort: z.number().int().optional(),
  localServiceSocketPath: z.string().optional(),
  mode: z.string().default(''),
  config: opaque.optional(),
  upstreams: z.array(Upstream).optional(),
  meshGateway: MeshGatewayMode.default({}),
  expose: Expose.default({}),
  /** Consul's clients send `TransparentProxy` and `AccessLogs` with every proxy, even when they are empty. */
  transparentProxy: TransparentProxy.meta({ sparse: true }).optional(),
  accessLogs: AccessLogs.meta({ sparse: true }).optional(),
  /** Envoy extensions are stored and shown, but never applied. */
  envoyExtensions: z.array(struct({ Name: '', Required: false, Arguments: null, ConsulVersion: '', EnvoyVersion: '' })).optional(),
})
export type ProxyConfig = z.infer<typeof ProxyConfig>

/** The server names, identities and protocol that an importer needs to dial a peer's service. */
export const PeerMeta = z.object({
  sni: withMeta(z.array(z.string()).default([]), { wire: 'SNI' }),
  spiffeId: withMeta(z.array(z.string()).default([]), { wire: 'SpiffeID' }),
  protocol: z.string().default('tcp'),
})
export type PeerMeta = z.infer<typeof PeerMeta>

/** An upstream as the catalog stores it: `destinationType` stays as it was registered, and may be empty. */
const catalogUpstream = Upstream.extend({ destinationType: z.string().default('') })

/** True for an upstream to a service, which is also the default type. */
export function leadsToService({ destinationType }: Pick<Upstream, 'destinationType'>): boolean {
  return destinationType === '' || destinationType === 'service'
}

export const NodeService = z.object({
  kind: z.string().optional(),
  id: z.string(),
  service: z.string(),
  tags: z.array(z.string()).default([]),
  address: z.string().default(''),
  taggedAddresses: z.record(z.string(), ServiceAddress).optional(),
  meta: z.record(z.string(), z.string()).nullable().default(null),
  port: z.number().int().optional(),
  socketPath: z.string().optional(),
  weights: Weights.default({ passing: 1, warning: 1 }),
  enableTagOverride: z.boolean().default(false),
  proxy: ProxyConfig.extend({ upstreams: z.array(catalogUpstream).optional() }).default({ mode: '', meshGateway: {}, expose: {} }),
  connect: z.object({ native: z.boolean().optional(), peerMeta: PeerMeta.optional() }).default({}),
  peerName: z.string().default(''),
  locality: Locality.optional(),
  /**
   * Set if the instance was registered without authority over the node, and from an address other than the instance's own. Transparent
   * proxies then do not capture connections to the instance's address.
   */
  isAddressUnverified: withMeta(z.boolean().optional(), { internal: true }),
  /**
   * Marks a proxy that another host registered without authority over the node. No proxy on the agent's host may run with this
   * registration.
   */
  runsElsewhere: withMeta(z.boolean().optional(), { internal: true }),
  /** Set on one virtual proxy of an imported service, if callers may choose among the sidecars behind the peer's gateways. */
  keyedInstances: withMeta(z.custom<KeyedInstances>().optional(), { internal: true }),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type NodeService = z.infer<typeof NodeService>

/** An instance with its node and all checks that apply to it. */
export const CheckServiceNode = z.object({ node: Node, service: NodeService, checks: z.array(HealthCheck) })
export type CheckServiceNode = z.infer<typeof CheckServiceNode>

const definitionFields = {
  kind: z.string().optional(),
  name: z
    .string()
    .default('')
    .meta({ aliases: ['Service'] }),
  tags: z.array(z.string()).optional(),
  address: z.string().optional(),
  taggedAddresses: z.record(z.string(), ServiceAddress).optional(),
  meta: z.record(z.string(), z.string()).optional(),
  port: z.number().int().min(0).max(65535).optional(),
  socketPath: z.string().optional(),
  check: CheckDefinition.optional(),
  checks: z.array(CheckDefinition).optional(),
  weights: z.object({ passing: z.number().int(), warning: z.number().int().optional() }).optional(),
  enableTagOverride: z.boolean().optional(),
  proxy: ProxyConfig.optional(),
  token: z.string().optional(),
  locality: Locality.optional(),
}

/** The body of PUT /v1/agent/service/register and of `services` in a configuration file. */
export const ServiceDefinition = z.object({
  ...definitionFields,
  id: z.string().optional(),
  connect: z
    .object({
      native: z.boolean().optional(),
      /** The sidecar's `id` is parsed only so that the error can name it. */
      sidecarService: z
        .object({
          ...definitionFields,
          name: z
            .string()
            .optional()
            .meta({ aliases: ['Service'] }),
          id: z.string().optional(),
          /** A nested sidecar is parsed only so that the error can name it. */
          connect: z.object({ native: z.boolean().optional(), sidecarService: z.record(z.string(), z.unknown()).optional() }).optional(),
        })
        .optional(),
    })
    .optional(),
})
export type ServiceDefinition = z.infer<typeof ServiceDefinition>

const inPartition = { partition: z.string().optional() }
const connectOfDefinition = ServiceDefinition.shape.connect.unwrap()
/** In a file, a definition may name the partition in which it is registered. */
export const FileService = ServiceDefinition.extend({
  ...inPartition,
  connect: connectOfDefinition
    .extend({ sidecarService: connectOfDefinition.shape.sidecarService.unwrap().extend(inPartition).optional() })
    .optional(),
})
export type FileService = z.infer<typeof FileService>

/** The keys of a file that define services. */
export const ServiceFile = z.object({ service: FileService, services: z.array(FileService) })

/** True for ordinary services; false for proxies and gateways. */
export function isTypical(kind: string | undefined): boolean {
  return kind === undefined || kind === ''
}

/** The address at which callers inside the cluster dial an instance. */
export function lanAddress(instance: { node: Node; service: NodeService }): ServiceAddress {
  return { address: instance.service.address || instance.node.address, port: instance.service.port ?? 0 }
}

/**
 * Returns the address that a proxy listens on: `bind_address` and `bind_port` of its registration, else its advertised address. Unlike an
 * Envoy, a proxy listens on all addresses only if it is configured to.
 */
export function listenAddress(instance: {
  node: Pick<Node, 'address'>
  service: Pick<NodeService, 'address' | 'port'> & { proxy: Pick<ProxyConfig, 'config'> }
}): { address: string; port: number } {
  const { address: nodeAddress } = instance.node
  const { address, port = 0, proxy } = instance.service
  const bind = proxy.config?.['bind_address']
  const bindPort = proxy.config?.['bind_port']
  return {
    address: typeof bind === 'string' && bind !== '' ? bind : address || nodeAddress,
    port: numberOf(bindPort) || port,
  }
}

/**
 * The address for callers in other clusters: the service's `wan` tagged address, else its address, else the node's `wan` address, else the
 * node's address.
 */
export function wanAddress(instance: { node: Node; service: NodeService }): ServiceAddress {
  const { node, service } = instance
  const tagged = service.taggedAddresses?.['wan']
  if (tagged?.address) return { address: tagged.address, port: tagged.port || (service.port ?? 0) }
  return { address: service.address || node.taggedAddresses?.['wan'] || node.address, port: service.port ?? 0 }
}
