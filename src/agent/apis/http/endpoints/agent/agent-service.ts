/**
 * The JSON of a service in /v1/agent, and its ContentHash. Clients compare the hash to notice changes of their proxy's configuration. It is
 * the structural hash that Consul uses; the tests have recorded values.
 */
import { encode } from '../../../../../lib/shape.ts'
import { defaultPartition } from '../../../../../mesh/names/partition-name.ts'
import { isTypical, NodeService } from '../../../../../mesh/catalog/service.ts'
import type { AgentService } from '../../../../../wire/api/agent.ts'
import type { ServiceJson } from '../../../../../wire/api/catalog.ts'
import type { AgentFacts } from '../../parts.ts'

type Json = Record<string, unknown>

type Place = Pick<AgentFacts, 'datacenter' | 'partition'>

/** Returns the `Partition` field for an agent's responses, which is omitted for the default partition. */
export function partitionMember({ partition }: Pick<Place, 'partition'>): { Partition?: string } {
  return partition === defaultPartition ? {} : { Partition: partition }
}

/** Encodes a service without ContentHash, as lists return it. */
export function encodeAgentService(service: NodeService, place: Place): AgentService {
  const wire = encode(NodeService, service)
  const proxied = !isTypical(service.kind)
  const connect = wire.Connect
  return {
    ...(proxied ? { Kind: service.kind } : {}),
    ID: service.id,
    Service: service.service,
    Tags: service.tags,
    Meta: service.meta ?? {},
    Port: service.port ?? 0,
    Address: service.address,
    ...(service.socketPath ? { SocketPath: service.socketPath } : {}),
    ...(wire.TaggedAddresses === undefined ? {} : { TaggedAddresses: wire.TaggedAddresses }),
    Weights: wire.Weights,
    EnableTagOverride: service.enableTagOverride,
    ...(proxied ? { Proxy: agentProxy(wire.Proxy) } : {}),
    ...(Object.keys(connect).length > 0 ? { Connect: connect } : {}),
    ...(service.peerName ? { PeerName: service.peerName } : {}),
    ...partitionMember(place),
    Datacenter: place.datacenter,
    ...(service.locality ? { Locality: { Region: '', Zone: '', ...wire.Locality } } : {}),
  }
}

/** Encodes a service with ContentHash at its place in the field order, as the endpoint for a single service returns it. */
export function encodeAgentServiceWithHash(service: NodeService, place: Place): { wire: AgentService; hash: string } {
  const { Proxy, Connect, PeerName, Partition, Datacenter, Locality, ...rest } = encodeAgentService(service, place)
  const hash = contentHash({ ...rest, Proxy, Connect, PeerName })
  const wire = { ...rest, ContentHash: hash, Proxy, Connect, PeerName, Partition, Datacenter, Locality }
  return { wire: JSON.parse(JSON.stringify(wire)) as AgentService, hash }
}

/** Differs from the catalog's form: no unset mode, no Envoy extensions, and `ParsedFromCheck` on each exposed path. */
function agentProxy({ Mode, EnvoyExtensions: _extensions, ...proxy }: ServiceJson['Proxy']): AgentService['Proxy'] {
  const { Paths, ...expose } = proxy.Expose
  const paths = Paths?.map(path => ({ ...path, ParsedFromCheck: path.ParsedFromCheck ?? false }))
  return { ...proxy, ...(paths && { Expose: { ...expose, Paths: paths } }), ...(Mode === '' ? {} : { Mode }) }
}

const mask = 0xffff_ffff_ffff_ffffn
const offset = 0xcbf2_9ce4_8422_2325n
const prime = 0x100_0000_01b3n

/** FNV-1 with 64 bits. */
function fnv(data: Uint8Array): bigint {
  let hash = offset
  for (const byte of data) hash = ((hash * prime) & mask) ^ BigInt(byte)
  return hash
}

function ordered(first: bigint, second: bigint): bigint {
  const data = Buffer.alloc(16)
  data.writeBigUInt64LE(first, 0)
  data.writeBigUInt64LE(second, 8)
  return fnv(data)
}

const text = (value: unknown): bigint => fnv(Buffer.from(typeof value === 'string' ? value : ''))

function integer(value: unknown): bigint {
  const data = Buffer.alloc(8)
  data.writeBigInt64LE(BigInt(Math.trunc(Number(value ?? 0))))
  return fnv(data)
}

const bool = (value: unknown): bigint => fnv(Uint8Array.of(value === true ? 1 : 0))

/** A nil pointer hashes like the integer 0. */
const pointer = (hash: (value: unknown) => bigint) => (value: unknown) => (value === undefined || value === null ? integer(0) : hash(value))

const list = (element: (value: unknown) => bigint) => (value: unknown) =>
  ((value as unknown[] | undefined) ?? []).reduce<bigint>((hash, each) => ordered(hash, element(each)), 0n)

const map = (element: (value: unknown) => bigint) => (value: unknown) =>
  Object.entries((value as Json | undefined | null) ?? {}).reduce((hash, [key, each]) => hash ^ ordered(text(key), element(each)), 0n)

const struct =
  (name: string, fields: Record<string, (value: unknown) => bigint>) =>
  (value: unknown): bigint =>
    Object.entries(fields).reduce(
      (hash, [field, each]) => hash ^ ordered(text(field), each((value as Json | undefined)?.[field])),
      text(name),
    )

/** Hashes a value of opaque configuration, in which all numbers are floats. */
function opaque(value: unknown): bigint {
  if (typeof value === 'string') return text(value)
  if (typeof value === 'boolean') return bool(value)
  if (typeof value === 'number') {
    const data = Buffer.alloc(8)
    data.writeDoubleLE(value)
    return fnv(data)
  }
  if (Array.isArray(value)) return list(opaque)(value)
  return value === null || value === undefined ? integer(0) : map(opaque)(value)
}

const meshGateway = struct('MeshGatewayConfig', { Mode: text })
const proxy = struct('AgentServiceConnectProxyConfig', {
  EnvoyExtensions: list(opaque),
  DestinationServiceName: text,
  DestinationServiceID: text,
  LocalServiceAddress: text,
  LocalServicePort: integer,
  LocalServiceSocketPath: text,
  Mode: text,
  TransparentProxy: pointer(struct('TransparentProxyConfig', { OutboundListenerPort: integer, DialedDirectly: bool })),
  Config: map(opaque),
  Upstreams: list(
    struct('Upstream', {
      DestinationType: text,
      DestinationPartition: text,
      DestinationNamespace: text,
      DestinationPeer: text,
      DestinationName: text,
      Datacenter: text,
      LocalBindAddress: text,
      LocalBindPort: integer,
      LocalBindSocketPath: text,
      LocalBindSocketMode: text,
      Config: map(opaque),
      MeshGateway: meshGateway,
      CentrallyConfigured: bool,
    }),
  ),
  MeshGateway: meshGateway,
  Expose: struct('ExposeConfig', {
    Checks: bool,
    Paths: list(struct('ExposePath', { ListenerPort: integer, Path: text, LocalPathPort: integer, Protocol: text, ParsedFromCheck: bool })),
  }),
  AccessLogs: pointer(opaque),
})
const agentService = struct('AgentService', {
  Kind: text,
  ID: text,
  Service: text,
  Tags: list(text),
  Meta: map(text),
  Port: integer,
  Address: text,
  SocketPath: text,
  TaggedAddresses: map(struct('ServiceAddress', { Address: text, Port: integer })),
  Weights: struct('AgentWeights', { Passing: integer, Warning: integer }),
  EnableTagOverride: bool,
  CreateIndex: integer,
  ModifyIndex: integer,
  ContentHash: text,
  Proxy: pointer(proxy),
  Connect: pointer(struct('AgentServiceConnect', { Native: bool, SidecarService: pointer(opaque) })),
  PeerName: text,
})

/** The hash of a service's JSON, as lower-case hex without leading zeros. */
export function contentHash(wire: Json): string {
  return agentService(wire).toString(16)
}
