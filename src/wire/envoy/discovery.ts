/** The requests and responses of xDS. The incremental protocol (`delta`) and that of whole states are read into, and written from, one form. */
import { create, fromBinary, toBinary } from '@bufbuild/protobuf'
import { schemaOf } from './messages.ts'

export interface DiscoveryRequest {
  typeName: string
  /** Of the response that it answers; empty if it answers none. */
  nonce: string
  /** Why that response was refused. */
  error: string | undefined
  /** Usually only in the first request of a stream. */
  node: { id: string; nodeName: string } | undefined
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
}

export interface DiscoveryResponse {
  typeName: string
  nonce: string
  resources: readonly Versioned[]
  /** Delta only. */
  removed: readonly string[]
}

interface Decoded {
  typeUrl: string
  responseNonce: string
  errorDetail?: { message: string }
  node?: { id: string; metadata?: Record<string, unknown> }
  resourceNames?: string[]
  resourceNamesSubscribe?: string[]
  resourceNamesUnsubscribe?: string[]
  initialResourceVersions?: Record<string, string>
}

const urlPrefix = 'type.googleapis.com/'
const messageOf = (isDelta: boolean, name: string) => schemaOf(`envoy.service.discovery.v3.${isDelta ? 'Delta' : ''}Discovery${name}`)

/** Throws for bytes that are no request. */
export function readRequest(bytes: Uint8Array, isDelta: boolean): DiscoveryRequest {
  const request = fromBinary(messageOf(isDelta, 'Request'), bytes, { readUnknownFields: false }) as unknown as Decoded
  const { node } = request
  const nodeName = node?.metadata?.['node_name']
  return {
    typeName: request.typeUrl.slice(urlPrefix.length),
    nonce: request.responseNonce,
    error: request.errorDetail?.message,
    node: node && { id: node.id, nodeName: typeof nodeName === 'string' ? nodeName : '' },
    names: request.resourceNamesSubscribe ?? request.resourceNames ?? [],
    dropped: request.resourceNamesUnsubscribe ?? [],
    held: request.initialResourceVersions ?? {},
  }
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
