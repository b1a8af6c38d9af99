/**
 * The gRPC service between peered clusters, as method definitions for grpc-js, with its type URLs, nonces, subscriptions, ACKs and NACKs.
 * The message types are in `gen`.
 */
import type { BinaryReader } from '@bufbuild/protobuf/wire'
import type { MethodDefinition } from '@grpc/grpc-js'
import { decodeBounded } from '../grpc/bounded-reader.ts'
import { ExchangeSecretRequest, ExchangeSecretResponse, Operation, ReplicationMessage } from '../gen/peerstream.ts'

const servicePath = '/hashicorp.consul.internal.peerstream.PeerStreamService'

/** The four resource types, used as `ResourceURL` and as `type_url` of the enclosed Any. */
export const typeUrls = {
  service: 'type.googleapis.com/hashicorp.consul.internal.peerstream.ExportedService',
  list: 'type.googleapis.com/hashicorp.consul.internal.peerstream.ExportedServiceList',
  bundle: 'type.googleapis.com/hashicorp.consul.internal.peering.PeeringTrustBundle',
  addresses: 'type.googleapis.com/hashicorp.consul.internal.peering.PeeringServerAddresses',
} as const
export type TypeUrl = (typeof typeUrls)[keyof typeof typeUrls]

const known = new Set<string>(Object.values(typeUrls))
export function isTypeUrl(url: string): url is TypeUrl {
  return known.has(url)
}

/** The `ResourceID` that Consul sends for types with a single resource. */
export const resourceIds = { list: 'exported-service-list', bundle: 'roots', addresses: 'server-addrs' } as const

/**
 * Message limits in bytes. Consul's dialer accepts up to `sent`, so nothing larger is sent. isthmus accepts up to `received` in both roles,
 * like Consul's acceptor, so that one large message does not break the stream again and again.
 */
export const messageLimits = { sent: 8 * 1024 * 1024, received: 50 * 1024 * 1024 } as const

export const grpcCodes = {
  ok: 0,
  cancelled: 1,
  unknown: 2,
  invalidArgument: 3,
  deadlineExceeded: 4,
  alreadyExists: 6,
  permissionDenied: 7,
  resourceExhausted: 8,
  failedPrecondition: 9,
  aborted: 10,
  internal: 13,
  unavailable: 14,
} as const

/** The trailer in which an isthmus acceptor says why it refuses a stream or a token. Consul's status codes do not tell the causes apart. */
export const refusalTrailer = 'x-isthmus-refusal'

/** Formats a nonce as eight hex digits. Each direction of a stream has one counter for all types. */
export function formatNonce(counter: number): string {
  return counter.toString(16).padStart(8, '0')
}

export function subscription(resourceUrl: string, peerId: string): ReplicationMessage {
  return request({ PeerID: peerId, ResourceURL: resourceUrl })
}

export function acknowledgement(resourceUrl: string, nonce: string): ReplicationMessage {
  return request({ ResponseNonce: nonce, ResourceURL: resourceUrl })
}

export function refusal(resourceUrl: string, nonce: string, code: number, message: string): ReplicationMessage {
  return request({ ResponseNonce: nonce, ResourceURL: resourceUrl, Error: { code, message, details: [] } })
}

function request(fields: RequestFields): ReplicationMessage {
  return { Payload: { $case: 'request', value: { PeerID: '', ResponseNonce: '', Error: undefined, ...fields } } }
}

interface RequestFields {
  PeerID?: string
  ResponseNonce?: string
  ResourceURL: string
  Error?: { code: number; message: string; details: [] }
}

export function upsert(resourceUrl: string, resourceId: string, nonce: string, value: Uint8Array): ReplicationMessage {
  return {
    Payload: {
      $case: 'response',
      value: {
        Nonce: nonce,
        ResourceURL: resourceUrl,
        ResourceID: resourceId,
        // The Any must be present even if its value is empty: an empty value deletes the resource.
        Resource: { typeUrl: resourceUrl, value: asBuffer(value) },
        operation: Operation.OPERATION_UPSERT,
      },
    },
  }
}

export const heartbeat: ReplicationMessage = { Payload: { $case: 'heartbeat', value: {} } }
export const terminated: ReplicationMessage = { Payload: { $case: 'terminated', value: {} } }

/** Wraps the bytes in a Buffer without copying them. */
export function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}

/**
 * Decoding limit of a message's envelope, which has a few dozen fields, one of them the payload. Anyone who reaches the port can send one.
 */
const maxEnvelopeReads = 1000

interface Codec<T> {
  encode(message: T): { finish(): Uint8Array }
  decode(input: BinaryReader | Uint8Array): T
}

function serialize<T>(codec: Codec<T>): (message: T) => Buffer {
  return message => asBuffer(codec.encode(message).finish())
}

function method<Req, Res>(name: string, stream: boolean, request: Codec<Req>, response: Codec<Res>): MethodDefinition<Req, Res> {
  return {
    path: `${servicePath}/${name}`,
    requestStream: stream,
    responseStream: stream,
    requestSerialize: serialize(request),
    requestDeserialize: bytes => decodeBounded(request, bytes, maxEnvelopeReads),
    responseSerialize: serialize(response),
    responseDeserialize: bytes => decodeBounded(response, bytes, maxEnvelopeReads),
  }
}

/** For `Server.addService` and `Client.make*Request`. */
export const peerStreamService = {
  exchangeSecret: method('ExchangeSecret', false, ExchangeSecretRequest, ExchangeSecretResponse),
  streamResources: method('StreamResources', true, ReplicationMessage, ReplicationMessage),
} as const
