/** The requests and responses of xDS. The incremental protocol (`delta`) and that of whole states are read into, and written from, one form. */
import { create, fromBinary, toBinary } from '@bufbuild/protobuf'
import { BinaryReader } from '@bufbuild/protobuf/wire'
import { defaultPartition, otherPartition } from '../../mesh/names/partition-name.ts'
import { schemaOf } from './messages.ts'

export interface DiscoveryNode {
  id: string
  nodeName: string
  /** Absent for `default`, which a bootstrap also has if it was made without a partition. */
  partition?: string
  /** Set by `isthmus connect envoy`. A running Envoy refuses a change of SO_REUSEPORT, so its bootstrap decides. */
  hasExclusivePorts?: true
  /** Set for an Envoy before 1.38. Its RBAC may compare the lines of a repeated header as one text. */
  joinsHeaders?: true
  /** Set for a gRPC client, which cannot send a header: the token and the certificate providers of its bootstrap. */
  grpc?: { token: string; providers: string[] }
}

export interface DiscoveryRequest {
  typeName: string
  /** Of the response that it answers; empty if it answers none. */
  nonce: string
  /** Why that response was refused. */
  error: string | undefined
  /** Usually only in the first request of a stream. */
  node: DiscoveryNode | undefined
  /** Delta: the names that are added. Otherwise all names. */
  names: readonly string[]
  dropped: readonly string[]
  /** The versions that the client has from an earlier stream, by name. */
  held: Readonly<Record<string, string>>
}

export interface Versioned {
  name: string
  version: string
  bytes: Uint8Array
  /** A cluster that consists of others. It is used at once, even while those are warming. */
  isComposed?: boolean
  /** A listener or route table with intentions. */
  hasRules?: boolean
  /** What a listener or route table was encoded from. */
  json?: object | undefined
}

export interface DiscoveryResponse {
  typeName: string
  nonce: string
  resources: readonly Versioned[]
  /** Delta only. */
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

/** Throws for bytes that are no request. An Envoy may repeat its node in each one, with hundreds of extensions; `skipsNode` saves reading them. */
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
