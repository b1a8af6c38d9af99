/** Decodes xDS requests and encodes xDS responses. The delta and the state-of-the-world protocols share one internal form. */
import { create, fromBinary, toBinary } from '@bufbuild/protobuf'
import { BinaryReader } from '@bufbuild/protobuf/wire'
import { defaultPartition, otherPartition } from '../../mesh/names/partition-name.ts'
import { schemaOf } from './messages.ts'

export interface DiscoveryNode {
  id: string
  nodeName: string
  /** The proxy's partition. It is absent for `default`, which also applies if the bootstrap names none. */
  partition?: string
  /**
   * Whether the listeners bind without SO_REUSEPORT. `isthmus connect envoy` sets this in the bootstrap, because a running Envoy refuses a
   * change of that option.
   */
  hasExclusivePorts?: true
  /** Set for an Envoy before 1.38, whose RBAC filter may match the values of a repeated header as one joined string. */
  joinsHeaders?: true
  /** Set for a gRPC client, which cannot send a header: the token and the certificate providers of its bootstrap. */
  grpc?: { token: string; providers: string[] }
}

export interface DiscoveryRequest {
  typeName: string
  /** Nonce of the response that this request ACKs or NACKs; empty if there is none. */
  nonce: string
  /** The error of a NACK. */
  error: string | undefined
  /** The client's identity, usually sent only in the first request of a stream. */
  node: DiscoveryNode | undefined
  /** Resource names: with delta xDS the newly subscribed ones, otherwise all subscribed ones. */
  names: readonly string[]
  dropped: readonly string[]
  /** The versions that the client has from an earlier stream, by name. */
  held: Readonly<Record<string, string>>
}

export interface Versioned {
  name: string
  version: string
  bytes: Uint8Array
  /** Whether this is an aggregate cluster. Envoy starts using such a cluster at once, even while its member clusters are still warming. */
  isComposed?: boolean
  /** Whether this is a listener or route table with intentions. */
  hasRules?: boolean
  /** The JSON that a listener or route table was encoded from. */
  json?: object | undefined
}

export interface DiscoveryResponse {
  typeName: string
  nonce: string
  resources: readonly Versioned[]
  /** Names of removed resources. Only delta xDS sends them. */
  removed: readonly string[]
}

interface Version {
  majorNumber: number
  minorNumber: number
}

interface Decoded {
  typeUrl: string
  responseNonce: string
  errorDetail?: { message: string }
  node?: { id: string; userAgentName: string; userAgentVersionType?: { value?: { version?: Version } }; metadata?: Record<string, unknown> }
  resourceNames?: string[]
  resourceNamesSubscribe?: string[]
  resourceNamesUnsubscribe?: string[]
  initialResourceVersions?: Record<string, string>
}

const urlPrefix = 'type.googleapis.com/'
const messageOf = (isDelta: boolean, name: string) => schemaOf(`envoy.service.discovery.v3.${isDelta ? 'Delta' : ''}Discovery${name}`)

/**
 * Decodes a request, or throws if it is malformed. An Envoy may repeat its node, with hundreds of extensions, in every request; `skipsNode`
 * avoids decoding it.
 */
export function readRequest(bytes: Uint8Array, isDelta: boolean, skipsNode = false): DiscoveryRequest {
  const schema = messageOf(isDelta, 'Request')
  const wanted = skipsNode ? without(bytes, schema.field['node']!.number) : bytes
  const request = fromBinary(schema, wanted, { readUnknownFields: false }) as unknown as Decoded
  const { node } = request
  return {
    typeName: request.typeUrl.slice(urlPrefix.length),
    nonce: request.responseNonce,
    error: request.errorDetail?.message,
    node: node && nodeOf(node),
    names: request.resourceNamesSubscribe ?? request.resourceNames ?? [],
    dropped: request.resourceNamesUnsubscribe ?? [],
    held: request.initialResourceVersions ?? {},
  }
}

/** The message without the first occurrence of a field. */
function without(bytes: Uint8Array, field: number): Uint8Array {
  const reader = new BinaryReader(bytes)
  while (reader.pos < reader.len) {
    const start = reader.pos
    const [number, wireType] = reader.tag()
    reader.skip(wireType, number)
    if (number === field) return Buffer.concat([bytes.subarray(0, start), bytes.subarray(reader.pos)])
  }
  return bytes
}

function nodeOf({ id, userAgentName, userAgentVersionType, metadata = {} }: NonNullable<Decoded['node']>): DiscoveryNode {
  const text = (key: string) => (typeof metadata[key] === 'string' ? metadata[key] : '')
  const grpc = /^grpc/i.test(userAgentName) && { token: text('token'), providers: text('certificate_providers').split(' ') }
  const partition = otherPartition(text('partition'), defaultPartition)
  const ports = metadata['exclusive_ports'] === true && { hasExclusivePorts: true as const }
  const version = userAgentVersionType?.value?.version
  const joins = version?.majorNumber === 1 && version.minorNumber < 38 && { joinsHeaders: true as const }
  return { id, nodeName: text('node_name'), ...ports, ...joins, ...(partition && { partition }), ...(grpc && { grpc }) }
}

export function writeResponse({ typeName, nonce, resources, removed }: DiscoveryResponse, isDelta: boolean): Buffer {
  const schema = messageOf(isDelta, 'Response')
  const typeUrl = urlPrefix + typeName
  const members = isDelta
    ? {
        resources: resources.map(({ name, version, bytes }) => ({ name, version, resource: { typeUrl, value: bytes } })),
        removedResources: removed,
      }
    : { resources: resources.map(({ bytes }) => ({ typeUrl, value: bytes })), versionInfo: nonce }
  const { buffer, byteOffset, length } = toBinary(schema, create(schema, { typeUrl, nonce, ...members }))
  return Buffer.from(buffer, byteOffset, length)
}
