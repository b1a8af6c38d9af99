/** The gRPC methods of etcd that the store uses, as method definitions for grpc-js. The message types are in `gen`. */
import { BinaryReader } from '@bufbuild/protobuf/wire'
import type { MethodDefinition } from '@grpc/grpc-js'
import {
  AlarmRequest,
  AlarmResponse,
  AuthenticateRequest,
  AuthenticateResponse,
  CompactionRequest,
  CompactionResponse,
  Event,
  LeaseGrantRequest,
  LeaseGrantResponse,
  LeaseKeepAliveRequest,
  LeaseKeepAliveResponse,
  LeaseRevokeRequest,
  LeaseRevokeResponse,
  MemberListRequest,
  MemberListResponse,
  RangeRequest,
  RangeResponse,
  TxnRequest,
  TxnResponse,
  WatchRequest,
  WatchResponse,
  type MessageFns,
} from '../gen/etcd.ts'
import { asBuffer } from '../peering/peer-stream.ts'

export type Method<Req, Res> = MethodDefinition<Req, Res>

function method<Req, Res>(path: string, request: MessageFns<Req>, response: MessageFns<Res>, stream = false): Method<Req, Res> {
  return {
    path: `/etcdserverpb.${path}`,
    requestStream: stream,
    responseStream: stream,
    requestSerialize: message => asBuffer(request.encode(message).finish()),
    requestDeserialize: bytes => request.decode(bytes),
    responseSerialize: message => asBuffer(response.encode(message).finish()),
    responseDeserialize: bytes => response.decode(bytes),
  }
}

const unchanged = (bytes: Buffer): Buffer => bytes

export const etcdApi = {
  range: method('KV/Range', RangeRequest, RangeResponse),
  txn: method('KV/Txn', TxnRequest, TxnResponse),
  compact: method('KV/Compact', CompactionRequest, CompactionResponse),
  /** Responses stay encoded, for `decodeWatchResponse`. */
  watch: { ...method('Watch/Watch', WatchRequest, WatchResponse, true), responseSerialize: unchanged, responseDeserialize: unchanged },
  leaseGrant: method('Lease/LeaseGrant', LeaseGrantRequest, LeaseGrantResponse),
  leaseRevoke: method('Lease/LeaseRevoke', LeaseRevokeRequest, LeaseRevokeResponse),
  leaseKeepAlive: method('Lease/LeaseKeepAlive', LeaseKeepAliveRequest, LeaseKeepAliveResponse, true),
  memberList: method('Cluster/MemberList', MemberListRequest, MemberListResponse),
  alarms: method('Maintenance/Alarm', AlarmRequest, AlarmResponse),
  authenticate: method('Auth/Authenticate', AuthenticateRequest, AuthenticateResponse),
} as const

const eventsField = 11

/** Decodes a watch response, and yields after each event. A response can be huge, with one event for every key of a deleted range. */
export function* decodeWatchResponse(bytes: Buffer): Generator<void, WatchResponse> {
  const reader = new BinaryReader(bytes)
  const events: Event[] = []
  const otherFields: Buffer[] = []
  while (reader.pos < reader.len) {
    const start = reader.pos
    const [field, type] = reader.tag()
    if (field === eventsField) {
      events.push(Event.decode(reader, reader.uint32()))
      yield
    } else {
      reader.skip(type)
      otherFields.push(bytes.subarray(start, reader.pos))
    }
  }
  return { ...WatchResponse.decode(Buffer.concat(otherFields)), events }
}
