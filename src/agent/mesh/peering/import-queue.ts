/**
 * Validates the resources received from a peer, with Consul's rules and error texts, and queues them until they are stored. A resource is
 * acknowledged only once it is stored. A newer state of a resource replaces the queued one, so the queue is never longer than the number of
 * resources. The peer's service list waits for all earlier items, because it deletes the services that it does not name.
 */
import type { Status } from './session-state.ts'
import type { Evidence } from '../../../mesh/peering/freshness.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { Operation, ExportedServiceList, type ReplicationMessage_Response } from '../../../wire/gen/peerstream.ts'
import type { GatewayOffer } from '../../../mesh/peering/peer-way.ts'
import type { Terms } from '../../../mesh/sharing/terms.ts'
import { revocationsOf, type PeerRevocations } from '../../../wire/peering/peer-revocations.ts'
import { termsOf } from '../../../wire/peering/peer-terms.ts'
import { offerOf } from '../../../wire/peering/gateway-offer.ts'
import { PeeringServerAddresses, PeeringTrustBundle } from '../../../wire/gen/peering.ts'
import { decodeBounded, TooManyFields } from '../../../wire/grpc/bounded-reader.ts'
import { acknowledgement, grpcCodes, isTypeUrl, refusal, typeUrls } from '../../../wire/peering/peer-stream.ts'
import type { ReplicationMessage } from '../../../wire/gen/peerstream.ts'
import { ReceivedSets } from './received-sets.ts'
import type { Read } from './instance-codec.ts'

/** A received resource, decoded and checked. */
export type Change =
  | { kind: 'service'; name: string; instances: CheckServiceNode[]; bytes: number }
  | { kind: 'list'; names: string[]; terms?: Terms }
  | ({ kind: 'bundle'; trustDomain: string; rootPems: string[]; exportedPartition: string } & Partial<PeerRevocations>)
  | { kind: 'addresses'; addresses: string[]; offer?: GatewayOffer }

export interface Item {
  change: Change
  key: string
  url: string
  id: string
  /** Encoded size. */
  bytes: number
  nonces: string[]
  /** The evidence to record for the resource's freshness once it is stored. */
  freshness?: FreshnessEvidence
}

export interface FreshnessEvidence {
  hash: Buffer
  takenMs: number
  evidence: Evidence
  /** Whether the resource was requested again and differs from the earlier version. */
  repairs: boolean
}

export interface ImportQueue {
  received: ReceivedSets
  /** Accepted items that wait to be stored, ordered by the arrival of their newest state. */
  waiting: Map<string, Item>
  /** Items that are being stored, by ticket. */
  running: Map<number, Item>
  nextTicket: number
}

/** Number of resources that are stored concurrently. On a slow disk, one transaction then batches all that arrived in the meantime. */
const concurrency = 128
/** Limit of the pending acknowledgements for a resource that is replaced faster than it can be stored. */
const owedAnswers = 32
const maxTextLength = 256
/** Limit of the protobuf tags and lengths that are decoded in a resource other than a service. */
const maxReads = 1_000_000

export function newImportQueue(): ImportQueue {
  return { received: new ReceivedSets(), waiting: new Map(), running: new Map(), nextTicket: 1 }
}

/** Number and size of the resources that are not stored yet. */
export function importQueueSize({ waiting, running }: ImportQueue): { items: number; bytes: number } {
  let bytes = 0
  for (const items of [waiting, running]) for (const item of items.values()) bytes += item.bytes
  return { items: waiting.size + running.size, bytes }
}

/** Above either limit, reading from the peer pauses. */
const maxItems = 256
const maxBytes = 16 * 1024 * 1024

export function isFull(importQueue: ImportQueue): boolean {
  const { items, bytes } = importQueueSize(importQueue)
  return items > maxItems || bytes > maxBytes
}

export type Judgement = { ok: true; item: Item } | { ok: false; answer: ReplicationMessage; message: string }

export function judge(
  { received }: ImportQueue,
  response: ReplicationMessage_Response,
  role: 'acceptor' | 'dialer',
  peerName: string,
): Judgement {
  const { ResourceURL: url, ResourceID: id, Nonce: nonce, Resource: resource, operation } = response
  // Do not echo overlong text of a peer in a refusal.
  if ([url, id, nonce].some(text => text.length > maxTextLength)) {
    const message = `a resource URL, resource ID or nonce is longer than ${maxTextLength}`
    return { ok: false, answer: refusal(clip(url), clip(nonce), grpcCodes.invalidArgument, message), message }
  }
  const refuse = (code: number, message: string): Judgement => ({ ok: false, answer: refusal(url, nonce, code, message), message })
  const invalid = (message: string) => refuse(grpcCodes.invalidArgument, message)
  const failed = (message: string) => refuse(grpcCodes.internal, upsertError(url, id, message))
  if (!isTypeUrl(url)) return invalid(`received response for unknown resource type "${url}"`)
  if (nonce === '') return invalid(`received response without a nonce for: ${url}:${id}`)
  // An unknown operation is decoded as its number, although the generated enum type does not include it.
  if (operation === Operation.OPERATION_UNSPECIFIED) return invalid('unsupported operation: "OPERATION_UNSPECIFIED"')
  if (operation !== Operation.OPERATION_UPSERT) return invalid(`unsupported operation: ${String(operation)}`)
  if (!resource) return invalid('received upsert response with no content')
  if (resource.typeUrl !== url) return failed(`mismatched resourceURL "${url}" and Any typeUrl "${clip(resource.typeUrl)}"`)
  let read: Read<Change>
  try {
    read = readResource(received, url, id, resource.value, role, peerName)
  } catch (error) {
    const reason = error instanceof TooManyFields ? error.message : 'proto: cannot parse invalid wire-format data'
    return failed(`failed to unmarshal resource: ${reason}`)
  }
  if (!read.ok) return failed(read.message)
  return { ok: true, item: { change: read.value, key: keyOf(read.value), url, id, bytes: resource.value.length, nonces: [nonce] } }
}

function readResource(
  received: ReceivedSets,
  url: string,
  id: string,
  value: Buffer,
  role: 'acceptor' | 'dialer',
  peerName: string,
): Read<Change> {
  switch (url) {
    case typeUrls.service: {
      if (id === '') return { ok: false, message: 'the resource ID is not a service name' }
      const instances = received.read(id, value, peerName)
      return instances.ok ? { ok: true, value: { kind: 'service', name: id, instances: instances.value, bytes: value.length } } : instances
    }
    case typeUrls.list: {
      const list = decodeBounded(ExportedServiceList, value, maxReads)
      const terms = termsOf(list)
      return { ok: true, value: { kind: 'list', names: list.Services, ...(terms && { terms }) } }
    }
    case typeUrls.bundle: {
      const bundle = decodeBounded(PeeringTrustBundle, value, maxReads)
      return {
        ok: true,
        value: {
          kind: 'bundle',
          trustDomain: bundle.TrustDomain,
          rootPems: bundle.RootPEMs.map(pem => (pem.endsWith('\n') ? pem : `${pem}\n`)),
          exportedPartition: bundle.ExportedPartition,
          ...revocationsOf(bundle),
        },
      }
    }
    default: {
      const decoded = decodeBounded(PeeringServerAddresses, value, maxReads)
      const [addresses, offer] = [decoded.Addresses, offerOf(decoded)]
      // An empty address list would turn a dialled peering into an accepted one, or the reverse. Refuse that, as Consul does.
      if (role === 'acceptor') return { ok: false, message: 'Cannot switch peering dialing mode from false to true' }
      if (addresses.length === 0) return { ok: false, message: 'Cannot switch peering dialing mode from true to false' }
      return { ok: true, value: { kind: 'addresses', addresses, ...(offer && { offer }) } }
    }
  }
}

/** Limits the length of a peer's text that is stored or sent back. */
export function clip(text: string): string {
  return text.slice(0, maxTextLength)
}

function upsertError(url: string, id: string, message: string): string {
  return `upsert error, ResourceURL: "${url}", ResourceID: "${id}": ${message}`
}

/** Queues an item and drops an older one of the same resource. */
export function enqueue(importQueue: ImportQueue, item: Item): void {
  const older = importQueue.waiting.get(item.key)
  importQueue.waiting.delete(item.key)
  if (older) item.nonces = [...older.nonces, ...item.nonces].slice(-owedAnswers)
  if (older?.freshness?.repairs && item.freshness) item.freshness.repairs = true
  importQueue.waiting.set(item.key, item)
}

/** The refusal of an item that was not queued. */
export function rejection({ url, id, nonces }: Item, message: string): ReplicationMessage {
  return refusal(url, nonces[0]!, grpcCodes.internal, upsertError(url, id, message))
}

/** Returns an item that deletes a stored service which the peer does not have. It needs no acknowledgement. */
export function excess(id: string): Item {
  const change: Change = { kind: 'service', name: id, instances: [], bytes: 0 }
  return { change, key: keyOf(change), url: typeUrls.service, id, bytes: 0, nonces: [] }
}

function keyOf(change: Change): string {
  return change.kind === 'service' ? `service ${change.name.toLowerCase()}` : change.kind
}

/** Takes the items from the queue that may be stored now. */
export function startNext(importQueue: ImportQueue): { ticket: number; change: Change }[] {
  const started: { ticket: number; change: Change }[] = []
  if (importQueue.waiting.size === 0 || importQueue.running.size >= concurrency) return started
  const busy = new Set(Array.from(importQueue.running.values(), item => item.key))
  for (const item of importQueue.waiting.values()) {
    if (importQueue.running.size >= concurrency || busy.has('list') || busy.has(item.key)) break
    if (item.key === 'list' && busy.size > 0) break
    importQueue.waiting.delete(item.key)
    importQueue.running.set(importQueue.nextTicket, item)
    busy.add(item.key)
    started.push({ ticket: importQueue.nextTicket, change: item.change })
    importQueue.nextTicket += 1
  }
  return started
}

/** Completes an item that was stored, or refused with `error`. Returns the ACKs or NACKs to send. */
export function finish(
  importQueue: ImportQueue,
  ticket: number,
  error: Status | undefined,
): { item: Item; answers: ReplicationMessage[] } | undefined {
  const item = importQueue.running.get(ticket)
  if (!item) return undefined
  importQueue.running.delete(ticket)
  const answers = item.nonces.map(nonce =>
    error === undefined
      ? acknowledgement(item.url, nonce)
      : refusal(item.url, nonce, error.code, upsertError(item.url, item.id, error.message)),
  )
  return { item, answers }
}
