/**
 * The fields that isthmus clusters add to Consul's peering protocol to verify imported data. Consul ignores them as unknown fields.
 *
 * A dialer announces support with an extra field, the "mark", in its Open message. The mark also carries its cluster's leadership term. An
 * acceptor that sees the mark replies with a marked Heartbeat. With its mark, each side also asks for the terms of its shares
 * (peer-terms.ts), for the keys of instances (peer-instances.ts), and for revoked certificates (peer-revocations.ts).
 *
 * From then on, Heartbeats carry digest requests, digests with the sender's time, and requests to resend buckets (groups of resources that
 * are hashed together). A digest identifies the request that it answers, and confirms the state after that request was sent, so network
 * delay cannot make data look fresher.
 *
 * A request carries a checksum of the digest that it expects. If that is right, the reply repeats it instead of sending 8 kB.
 *
 * With its mark, each side also states its cluster's generation and the other's, so that a server which was replaced gets no stream.
 *
 * Apart from the Open, no extra field is sent to a peer that has not sent the mark. All input is untrusted.
 */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import { buildName } from '../../lib/version.ts'
import type { ReplicationMessage, ReplicationMessage_Open } from '../gen/peerstream.ts'

/** The field numbers are far from Consul's, and outside the range that protobuf reserves. */
const markField = 1000
const termField = 1001
const openTermsField = 1002
const digestField = 1000
const resendField = 1001
const requestField = 1002
const answerField = 1003
const clockField = 1004
const termsField = 1005
const generationField = 1006
const seenField = 1007
const buildField = 1008
const checksumField = 1009
const instancesField = 1010
const revocationsField = 1011
const tagOf = (field: number, type: number) => (field << 3) | type
const markTag = tagOf(markField, WireType.Varint)
const termTag = tagOf(termField, WireType.Varint)
const openTermsTag = tagOf(openTermsField, WireType.Varint)
const termsTag = tagOf(termsField, WireType.Varint)
const instancesTag = tagOf(instancesField, WireType.Varint)
const revocationsTag = tagOf(revocationsField, WireType.Varint)
const digestTag = tagOf(digestField, WireType.LengthDelimited)
const resendTag = tagOf(resendField, WireType.LengthDelimited)
const requestTag = tagOf(requestField, WireType.Varint)
const answerTag = tagOf(answerField, WireType.Varint)
const clockTag = tagOf(clockField, WireType.Varint)
const generationTag = tagOf(generationField, WireType.Varint)
const buildTag = tagOf(buildField, WireType.LengthDelimited)
const checksumTag = tagOf(checksumField, WireType.LengthDelimited)
const seenTag = tagOf(seenField, WireType.Varint)

/** Version of the digest's format and coverage. */
const version = 2

/** Services are hashed into this many buckets by name. The other types have one resource and one bucket each. */
export const serviceBuckets = 1024
export const buckets = { list: serviceBuckets, bundle: serviceBuckets + 1, addresses: serviceBuckets + 2 } as const
export const bucketCount = serviceBuckets + 3
/** Each bucket's hash is cut to 8 bytes; the chance of a collision is 1 in 2^64. */
export const bucketBytes = 8
const digestBytes = bucketCount * bucketBytes
export const checksumBytes = 16
const resendBytes = Math.ceil(bucketCount / 8)

/** Adds the mark to an Open. `term` increases with each election in the dialer's cluster, and is 0 for a cluster with one server. */
export function markOpen(open: ReplicationMessage_Open, term = 0): ReplicationMessage_Open {
  const mark = { [markTag]: [number(version)], [openTermsTag]: [number(1)], [instancesTag]: [number(1)], [revocationsTag]: [number(1)] }
  return { ...open, _unknownFields: term === 0 ? mark : { ...mark, [termTag]: [new BinaryWriter().uint64(term).finish()] } }
}

/** Returns the leadership term in an Open, or 0 if it has none. */
export function termOf(open: ReplicationMessage_Open): number {
  const raw = open._unknownFields?.[termTag]?.at(-1)
  return raw ? Number(new BinaryReader(raw).uint64()) : 0
}

export interface Generations {
  /** The generation of the sender's cluster. Undefined for Consul. */
  own: number | undefined
  /** The highest generation that the sender has seen of the receiver's cluster. */
  seen: number
}

/** Adds the generations and the version of this build to an Open or a marked Heartbeat. */
export function withGenerations(message: ReplicationMessage, { own = 0, seen }: Generations, build = buildName): ReplicationMessage {
  const { $case, value } = message.Payload!
  const fields = {
    [generationTag]: [new BinaryWriter().uint64(own).finish()],
    [seenTag]: [new BinaryWriter().uint64(seen).finish()],
    [buildTag]: [bytes(Buffer.from(build))],
  }
  return { Payload: { $case, value: { ...value, _unknownFields: { ...value._unknownFields, ...fields } } } } as ReplicationMessage
}

export function generationsOf({ _unknownFields: fields }: Pick<ReplicationMessage_Open, '_unknownFields'>): Generations {
  const [own, seen = 0] = [generationTag, seenTag].map(tag => {
    const raw = fields?.[tag]?.at(-1)
    return raw && Math.min(Number(new BinaryReader(raw).uint64()), Number.MAX_SAFE_INTEGER)
  })
  return { own, seen }
}

/** Returns the version in an Open or a marked Heartbeat, unless it is absent or malformed. */
export function peerVersionOf({ _unknownFields: fields }: Pick<ReplicationMessage_Open, '_unknownFields'>): string | undefined {
  return /^\d[\w.+-]{0,47}$/.exec(Buffer.from(bytesOf(fields?.[buildTag]) ?? []).toString('latin1'))?.[0]
}

export function isMarked(open: ReplicationMessage_Open): boolean {
  const raw = open._unknownFields?.[markTag]?.[0]
  return raw?.length === 1 && raw[0] === version
}

/** The additions to exported resources that a peer has asked for. */
export interface Extensions {
  terms: boolean
  instances: boolean
  revocations: boolean
}

/** Reads an Open of a dialer, or a marked Heartbeat of an acceptor. Returns undefined for a message that asks for nothing. */
export function extensionsOf({ Payload: payload }: ReplicationMessage): Extensions | undefined {
  if (payload?.$case !== 'open' && payload?.$case !== 'heartbeat') return undefined
  const asks = (tag: number) => numberOf(payload.value._unknownFields?.[tag]) === 1
  const [terms, instances, revocations] = [
    asks(payload.$case === 'open' ? openTermsTag : termsTag),
    asks(instancesTag),
    asks(revocationsTag),
  ]
  return terms || instances || revocations ? { terms, instances, revocations } : undefined
}

/** Announces support of digests, without a digest. */
export const markedHeartbeat: ReplicationMessage = heartbeatWith({
  [digestTag]: bytes(new Uint8Array(0)),
  [termsTag]: number(1),
  [instancesTag]: number(1),
  [revocationsTag]: number(1),
})

/** Requests a digest of the current state. Requests are numbered from 1 on each stream. */
export function digestRequestHeartbeat(digestRequest: number, expected?: Uint8Array): ReplicationMessage {
  return heartbeatWith({ [requestTag]: number(digestRequest), ...(expected && { [checksumTag]: bytes(expected) }) })
}

/**
 * `hashes` are the concatenated hashes of all buckets or their checksum, read after request number `answers` arrived. `wallMs` is the
 * sender's clock.
 */
export function digestHeartbeat(hashes: Uint8Array, answers: number, wallMs?: number): ReplicationMessage {
  const clock = wallMs !== undefined && wallMs >= 0 && { [clockTag]: new BinaryWriter().uint64(Math.floor(wallMs)).finish() }
  return heartbeatWith({ [digestTag]: bytes(hashes), [answerTag]: number(answers), ...clock })
}

/** Requests all resources in these buckets again. */
export function resendHeartbeat(wanted: readonly number[]): ReplicationMessage {
  const bits = new Uint8Array(resendBytes)
  for (const bucket of wanted) bits[bucket >> 3]! |= 1 << (bucket & 7)
  return heartbeatWith({ [resendTag]: bytes(bits) })
}

export interface HeartbeatFields {
  marked: boolean
  /** The hashes of all buckets, or their checksum. */
  digest: Uint8Array | undefined
  /** The checksum that the new request expects. */
  expected?: Uint8Array
  /** Number of the request that the digest answers; 0 for none. */
  answers: number
  /** Number of a new request; 0 for none. */
  digestRequest: number
  /** Buckets to send again. */
  resend: number[]
  /** The wall clock of the peer when it sent the digest. */
  wallMs?: number
}

/** Reads the fields of a Heartbeat; undefined if it has none, like Consul's. Fields of unknown form count as absent. */
export function readHeartbeat(message: ReplicationMessage): HeartbeatFields | undefined {
  const unknown = message.Payload?.$case === 'heartbeat' ? message.Payload.value._unknownFields : undefined
  const digest = unknown && bytesOf(unknown[digestTag])
  const resend = unknown && bytesOf(unknown[resendTag])
  const digestRequest = numberOf(unknown?.[requestTag])
  if (!digest && !resend && digestRequest === 0) return undefined
  const clock = unknown?.[clockTag]?.at(-1)
  const expected = bytesOf(unknown?.[checksumTag])
  return {
    ...(expected?.length === checksumBytes && { expected: Uint8Array.from(expected) }),
    ...(clock && { wallMs: Number(new BinaryReader(clock).uint64()) }),
    marked: digest !== undefined,
    digest: digest?.length === digestBytes || digest?.length === checksumBytes ? digest : undefined,
    answers: numberOf(unknown?.[answerTag]),
    digestRequest,
    resend: resend?.length === resendBytes ? bucketsIn(resend) : [],
  }
}

function bucketsIn(bits: Uint8Array): number[] {
  const found: number[] = []
  for (let bucket = 0; bucket < bucketCount; bucket += 1) if (bits[bucket >> 3]! & (1 << (bucket & 7))) found.push(bucket)
  return found
}

function heartbeatWith(fields: Record<number, Uint8Array>): ReplicationMessage {
  const _unknownFields = Object.fromEntries(Object.entries(fields).map(([tag, raw]) => [tag, [raw]]))
  return { Payload: { $case: 'heartbeat', value: { _unknownFields } } }
}

function bytes(value: Uint8Array): Uint8Array {
  return new BinaryWriter().bytes(value).finish()
}

function number(value: number): Uint8Array {
  return new BinaryWriter().uint32(value).finish()
}

function numberOf(raw: Uint8Array[] | undefined): number {
  const last = raw?.at(-1)
  return last ? new BinaryReader(last).uint32() : 0
}

/** The decoder keeps unknown fields as raw bytes, including their length. The last of several counts. */
function bytesOf(raw: Uint8Array[] | undefined): Uint8Array | undefined {
  const last = raw?.at(-1)
  return last && new BinaryReader(last).bytes()
}
